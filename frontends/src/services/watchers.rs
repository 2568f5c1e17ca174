//! The change feed of a node, shared between its event loop and the streams of `GET /watch`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use parking_lot::{Mutex, MutexGuard};
use raftkv_storage::keyspace::feed::{Feed, Filter, Position, Recorder, WatcherId};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::Index;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A [`Feed`], and the tasks that read it.
#[derive(Debug)]
pub struct Watchers {
    state: Mutex<FeedState>,
    count: AtomicUsize,
    /// The connections that are reserved for watchers.
    connections: Arc<Semaphore>,
}

#[derive(Debug)]
pub(crate) struct FeedState {
    pub(crate) feed: Feed,
    pub(crate) tasks: BTreeMap<WatcherId, Task>,
    /// The rounds of the monitor, about one per second.
    pub(crate) ticks: u64,
    pub(crate) has_monitor: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Task {
    pub(crate) waker: Option<Waker>,
    /// Set when this node can no longer deliver events.
    pub(crate) error: Option<Error>,
    pub(crate) is_killed: bool,
    user: Vec<u8>,
}

impl Task {
    pub(crate) fn wake(&self) {
        self.waker.iter().for_each(Waker::wake_by_ref);
    }
}

impl Watchers {
    /// Creates a feed that keeps about `history_bytes` of events.
    #[must_use]
    pub fn new(history_bytes: usize) -> Self {
        let feed = Feed::new(history_bytes);
        let state = FeedState { feed, tasks: BTreeMap::new(), ticks: 0, has_monitor: false };
        Self { state: state.into(), count: 0.into(), connections: Semaphore::new(0).into() }
    }

    /// Allows this many watchers in addition to the HTTP server's connection limit.
    pub fn add_connections(&self, count: usize) {
        self.connections.add_permits(count);
    }

    /// Returns the number of watchers.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Calls [`Feed::publish`], and wakes the watchers of the events. The store must call this
    /// before it answers a request that has seen entry `revision`.
    pub fn publish(&self, recorder: &mut Recorder, revision: Index) {
        let FeedState { feed, tasks, .. } = &mut *self.lock();
        feed.publish(recorder, revision, |id| tasks[&id].wake());
    }

    pub(crate) fn reserve_connection(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.connections).try_acquire_owned().ok()
    }

    pub(crate) fn add(&self, filter: Filter, after: Position, user: &[u8]) -> WatcherId {
        let mut state = self.lock();
        let id = state.feed.add(filter, after);
        state.tasks.insert(id, Task { user: user.to_vec(), ..Task::default() });
        self.count.store(state.tasks.len(), Ordering::Relaxed);
        id
    }

    /// Ends the watches of a user for CLIENT KILL, and returns their number.
    pub(crate) fn kill_user(&self, user: &[u8]) -> usize {
        let mut killed = 0;
        for task in self.lock().tasks.values_mut().filter(|it| it.user == user && !it.is_killed) {
            task.is_killed = true;
            task.wake();
            killed += 1;
        }
        killed
    }

    pub(crate) fn remove(&self, id: WatcherId) {
        let mut state = self.lock();
        state.feed.remove(id);
        state.tasks.remove(&id);
        self.count.store(state.tasks.len(), Ordering::Relaxed);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock()
    }
}
