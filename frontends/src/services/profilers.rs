//! The memory profilers of a node, which keep their progress from one request to the next.

use std::sync::Arc;
use std::time::Duration;

use raftkv_storage::keyspace::acl::User;
use raftkv_storage::keyspace::profile::Profiler;
use raftkv_support::task;
use tokio::sync::{Mutex, OwnedMappedMutexGuard, OwnedMutexGuard};
use tokio::time::{Instant, sleep};

/// The number of sets of key patterns for which progress is kept.
const PROFILERS_MAX: usize = 4;
/// A profiler is dropped when it has not been used for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Each profiler with the time of its last use, the least recently used first.
type Entries = Vec<(Instant, Profiler)>;

/// The profilers. Only one runs at a time, so that they use at most one thread.
#[derive(Debug, Default)]
pub struct Profilers(Arc<Mutex<Entries>>);

impl Profilers {
    /// Waits until no profiler runs, and returns the one for a user's key patterns.
    pub(crate) async fn lock(
        &self,
        user: Option<&User>,
    ) -> OwnedMappedMutexGuard<Entries, Profiler> {
        let mut entries = Arc::clone(&self.0).lock_owned().await;
        if entries.is_empty() {
            task::spawn(drop_idle(Arc::clone(&self.0)));
        }
        let profiler = match entries.iter().position(|(_, it)| it.is_for(user)) {
            Some(place) => entries.remove(place).1,
            None => Profiler::new(user),
        };
        if entries.len() == PROFILERS_MAX {
            entries.remove(0);
        }
        let place = entries.len();
        entries.push((Instant::now(), profiler));
        OwnedMutexGuard::map(entries, |entries| &mut entries[place].1)
    }
}

/// Drops idle profilers, until none is left.
async fn drop_idle(entries: Arc<Mutex<Entries>>) {
    loop {
        sleep(IDLE_CHECK_INTERVAL).await;
        let mut entries = entries.lock().await;
        entries.retain(|(used, _)| used.elapsed() < IDLE_TIMEOUT);
        if entries.is_empty() {
            return;
        }
    }
}
