//! Tells the store when the client of a long read has left, so that the read stops.

use std::future::pending;

use raftkv_storage::keyspace::memory::Reservation;
use tokio::time::{Duration, sleep};

use super::sink::Sink;

/// A client that has closed only its own direction still waits for replies, and looks like one that
/// has left. So a read may always take this long.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Abandons a reservation when it is dropped, as the task of a killed or HTTP client is.
struct Guard<'a>(&'a Reservation);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// Waits for the outcome of a read, and abandons its reservation if the client's input ends.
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
