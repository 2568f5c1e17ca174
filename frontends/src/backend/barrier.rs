//! Read barrier: waits until this node has applied everything that was committed before the call.

use std::pin::pin;
use std::time::Duration;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::time::timeout;

use crate::backend::Store;

pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// A caller with a shorter deadline can do without the barrier, and does not wait for a script.
const EXTENDED_DEADLINE_MIN: Duration = Duration::from_secs(5);

/// Runs a read barrier, and retries after errors for which `retries` is true. Returns `None` once
/// `deadline` has elapsed. Like a request timeout, a long deadline is extended during a long
/// script.
pub async fn pass(
    store: &dyn Store,
    deadline: Duration,
    mut retries: impl FnMut(&Error) -> bool,
) -> Option<Result<(), Error>> {
    let mut cluster = store.cluster();
    let attempts = async {
        loop {
            match attempt(store).await {
                Err(error) if retries(&error) => {}
                result => return result,
            }
            if let Ok(Err(_)) = timeout(RETRY_INTERVAL, cluster.changed()).await {
                return Err(Error::Unavailable(Unavailable::Stopping));
            }
        }
    };
    within(store, deadline, attempts).await
}

/// Waits for `future` until a deadline that is extended as in [`pass`].
pub(crate) async fn within<T>(
    store: &dyn Store,
    deadline: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    loop {
        let result = timeout(deadline, &mut future).await.ok();
        if result.is_some() || deadline < EXTENDED_DEADLINE_MIN || !store.is_delayed_by_script() {
            return result;
        }
    }
}

/// Runs one read barrier without retrying. It has the timeout and the errors of a read.
pub async fn attempt(store: &dyn Store) -> Result<(), Error> {
    store.execute(batch()).await.map(drop)
}

/// An empty follower read always completes on the local replica, in both routing modes.
pub(crate) fn batch() -> Batch {
    let mut batch = Batch::new();
    batch.allow_follower_read();
    batch
}
