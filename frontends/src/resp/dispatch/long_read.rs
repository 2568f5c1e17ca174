//! Tells the store when a client has left, so that its long read stops, or its queued script
//! does not start.

use std::future::pending;

use raftkv_storage::keyspace::memory::Reservation;
use tokio::time::{Duration, sleep};

use super::sink::Sink;

/// A read is never cancelled sooner than this. A client that has half-closed its connection still
/// waits for replies, but cannot be told from one that has disconnected.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Abandons a reservation on drop, which also covers a killed client or a cancelled HTTP request.
struct Guard<'a>(&'a Reservation);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// Waits for the outcome of a batch, and abandons its reservation if the client's input ends.
pub(super) async fn watch_client<T>(
    outcome: impl Future<Output = T>,
    reservation: &Reservation,
    sink: &mut impl Sink,
) -> T {
    let guard = Guard(reservation);
    let watch = async move {
        sleep(GRACE_PERIOD).await;
        while !sink.is_at_eof() && sink.watch_input(false).await.is_ok() {}
        drop(guard);
        pending::<T>().await
    };
    tokio::select! {
        biased;
        outcome = outcome => outcome,
        never = watch => never,
    }
}
