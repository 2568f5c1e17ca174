//! Read barrier: waits until this node has applied everything that was committed before the call.

use std::time::Duration;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::time::timeout;

use crate::backend::Store;

pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a read barrier, and retries after errors for which `retries` is true. Returns `None` once
/// `deadline` has elapsed.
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
    timeout(deadline, attempts).await.ok()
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
