//! The runtimes that serve RESP connections, their pacers, and a barrier across their threads.
//!
//! On one thread, a task that yields lets every connection with pending I/O run first. With I/O
//! threads, [`Runtimes::poll_others`] gives the same guarantee for the other threads.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread::{self, ThreadId};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::barrier::SHORT_DEADLINE;
use super::pacer::Pacer;

/// The first yield polls the sockets. A connection may yield once after its read, and tasks that
/// have yielded resume in any order.
const PROBE_YIELDS: usize = 3;

/// The runtime of each thread that has served a connection.
#[derive(Debug, Default)]
pub(crate) struct Runtimes {
    handles: Mutex<HashMap<ThreadId, Handle>>,
    /// Each thread's barrier that has not started yet, which its tasks share.
    upcoming: Mutex<HashMap<ThreadId, Arc<OnceCell<()>>>>,
    pacers: Mutex<HashMap<ThreadId, Arc<Pacer>>>,
}

impl Runtimes {
    /// Records that the calling thread serves connections.
    pub(crate) fn register(&self) {
        self.handles.lock().entry(thread::current().id()).or_insert_with(Handle::current);
    }

    /// Waits in the calling thread's [`Pacer`]. Call it before a system call that thousands of
    /// connections may be about to make.
    pub(crate) async fn pace(&self) {
        let pacer = Arc::clone(self.pacers.lock().entry(thread::current().id()).or_default());
        pacer.wait().await;
    }

    /// Returns whether a thread other than the caller's serves connections.
    pub(crate) fn has_others(&self) -> bool {
        let own = thread::current().id();
        self.handles.lock().keys().any(|thread| *thread != own)
    }

    /// Waits, for a bounded time, until every other thread has polled its sockets and run the
    /// connections that were ready. Without other threads it does not yield.
    pub(crate) async fn poll_others(&self) {
        if self.has_others() {
            let own = thread::current().id();
            let barrier = Arc::clone(self.upcoming.lock().entry(own).or_default());
            Box::pin(barrier.get_or_init(|| self.run_barrier(own))).await;
        }
    }

    async fn run_barrier(&self, own: ThreadId) {
        // Waking a thread costs a system call, so let the other ready tasks join first.
        yield_now().await;
        self.upcoming.lock().remove(&own);
        let mut probes = JoinSet::new();
        for runtime in self.handles.lock().values() {
            probes.spawn_on(probe(), runtime);
        }
        let _ =
            timeout(SHORT_DEADLINE, async { while probes.join_next().await.is_some() {} }).await;
    }
}

async fn probe() {
    for _ in 0..PROBE_YIELDS {
        yield_now().await;
    }
}
