//! Snapshots on demand: SAVE, BGSAVE and LASTSAVE.
//!
//! A request is served by the next attempt that begins after it, so concurrent requests share one
//! snapshot. The time of the last save is the modification time of the newest snapshot file.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use raftkv_frontends::backend::Store;
use raftkv_frontends::{Error, Unavailable, barrier};
use raftkv_storage::health::SaveStatus;
use raftkv_storage::keyspace::Reply;
use tokio::sync::watch;
use tracing::warn;

/// How long a request waits for a read barrier. A node without a quorum saves what it has.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// The requests for snapshots and their results, shared by the node handle and the event loop.
#[derive(Clone, Debug)]
pub(crate) struct Saves(watch::Sender<SaveAttempts>);

#[derive(Debug, Default)]
struct SaveAttempts {
    /// The number of the last attempt that a client has asked for, that has begun, and has ended.
    requested: u64,
    begun: u64,
    ended: u64,
    successes: u64,
    last_save_s: u64,
    running_since: Option<Instant>,
    last_duration_s: Option<u64>,
    /// The error of the last attempt.
    error: Option<String>,
}

/// The clients' side.
impl Saves {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(SaveAttempts {
            last_save_s: unix_s(SystemTime::now()),
            ..SaveAttempts::default()
        }))
    }

    pub(crate) async fn save(&self, store: &dyn Store) -> Result<Reply, Error> {
        let attempt = self.request(store).await?;
        let mut changes = self.0.subscribe();
        let state = changes.wait_for(|state| state.ended >= attempt).await;
        Ok(match &state.map_err(|_| Error::Unknown)?.error {
            Some(error) => Reply::error(format!("ERR cannot write the snapshot: {error}")),
            None => Reply::Ok,
        })
    }

    pub(crate) async fn save_in_background(&self, store: &dyn Store) -> Result<Reply, Error> {
        self.request(store).await?;
        Ok(Reply::Simple("Background saving started"))
    }

    pub(crate) fn status(&self) -> SaveStatus {
        let (state, mut status) = (self.0.borrow(), SaveStatus::default());
        status.last_save_s = state.last_save_s;
        status.saves = state.successes;
        status.in_progress = state.requested.max(state.begun) > state.ended;
        status.has_failed = state.error.is_some();
        status.last_duration_s = state.last_duration_s;
        status.current_duration_s = state.running_since.map(|since| since.elapsed().as_secs());
        status
    }

    /// Returns the number of the attempt that will serve the request.
    async fn request(&self, store: &dyn Store) -> Result<u64, Error> {
        // A follower may not have applied the writes that this client has just made.
        let barrier = barrier::pass(store, BARRIER_TIMEOUT, |_| false).await;
        if let Some(Err(error @ Error::Unavailable(Unavailable::Loading | Unavailable::Stopping))) =
            barrier
        {
            return Err(error);
        }
        self.0.send_modify(|state| state.requested = state.begun + 1);
        Ok(self.0.borrow().requested)
    }
}

/// The event loop's side.
impl Saves {
    pub(super) fn is_requested(&self) -> bool {
        let state = self.0.borrow();
        state.requested > state.ended
    }

    pub(super) fn is_running(&self) -> bool {
        let state = self.0.borrow();
        state.begun > state.ended
    }

    pub(super) fn begin(&self) {
        self.0.send_modify(|state| {
            state.begun += 1;
            state.running_since = Some(Instant::now());
        });
    }

    /// Ends the running attempt, with the snapshot's file or an error.
    pub(super) fn finish(&self, result: Result<&Path, String>) {
        if let Ok(path) = result {
            self.set_time_from(path);
        }
        self.0.send_modify(|state| {
            state.ended = state.begun;
            state.last_duration_s = state.running_since.take().map(|it| it.elapsed().as_secs());
            state.successes += u64::from(result.is_ok());
            state.error = result.err();
        });
    }

    pub(super) fn set_time_from(&self, snapshot: &Path) {
        if let Ok(modified) = snapshot.metadata().and_then(|metadata| metadata.modified()) {
            self.0.send_modify(|state| state.last_save_s = unix_s(modified));
        }
    }
}

/// Sets a snapshot's modification time to now.
pub(super) fn touch(snapshot: &Path) {
    if let Err(error) = File::open(snapshot).and_then(|file| file.set_modified(SystemTime::now())) {
        warn!(%error, path = %snapshot.display(), "cannot record the time for LASTSAVE");
    }
}

fn unix_s(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
