//! I/O threads: serve client connections, so that parsing, TLS and socket calls leave the event
//! loop's thread.
//!
//! Each thread has its own single-threaded runtime, and a connection stays on one thread. Requests
//! reach the event loop through group commit. Replies return in one message per thread and
//! iteration, because waking a task of another runtime costs a system call.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use raftkv_support::vital;
use raftkv_support::vital::Vital;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// The least worker threads of one I/O thread, for large values.
const WORKERS_MIN: usize = 2;

thread_local! {
    static CURRENT: Cell<Option<ThreadIndex>> = const { Cell::new(None) };
}

/// The position of an I/O thread in [`IoThreads`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ThreadIndex(pub(crate) usize);

impl ThreadIndex {
    /// Returns the index of the calling thread, if it is an I/O thread.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.get()
    }
}

#[derive(Debug)]
struct Thread {
    runtime: Handle,
    /// Unbounded, because each request has only one reply. `None` ends the thread.
    replies: mpsc::UnboundedSender<Option<Vec<Waker>>>,
}

/// The I/O threads of a node; often none. They end when this is stopped or dropped.
#[derive(Debug)]
pub(crate) struct IoThreads {
    threads: Vec<Thread>,
    connections: AtomicUsize,
}

impl IoThreads {
    /// Starts `count` threads, which together use at most about `workers` worker threads.
    pub(crate) fn start(count: usize, workers: usize) -> io::Result<Self> {
        let start = |index| start_thread(ThreadIndex(index), (workers / count).max(WORKERS_MIN));
        let threads = (0..count).map(start).collect::<io::Result<_>>()?;
        Ok(Self { threads, connections: AtomicUsize::new(0) })
    }

    pub(crate) fn len(&self) -> usize {
        self.threads.len()
    }

    /// Returns the runtime for a new connection, in rotation.
    pub(crate) fn next_runtime(&self) -> Option<Handle> {
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        Some(self.threads[number.checked_rem(self.len())?].runtime.clone())
    }

    /// Wakes connections of one thread, whose replies are ready.
    pub(crate) fn deliver(&self, ThreadIndex(index): ThreadIndex, replies: Vec<Waker>) {
        let _ = self.threads[index].replies.send(Some(replies));
    }

    /// Ends the threads and closes their connections, which hold references to this value.
    pub(crate) fn stop(&self) {
        self.threads.iter().for_each(|thread| drop(thread.replies.send(None)));
    }
}

fn start_thread(index: ThreadIndex, workers: usize) -> io::Result<Thread> {
    let runtime = vital::runtime(workers)?;
    let (replies, mut received) = mpsc::unbounded_channel::<Option<Vec<Waker>>>();
    let thread = Thread { runtime: runtime.handle().clone(), replies };
    std::thread::Builder::new().name(format!("io-{}", index.0)).spawn(vital::in_scope(
        move || {
            let _vital = Vital("io-thread");
            CURRENT.set(Some(index));
            raftkv_support::task::block_on(&runtime, async {
                while let Some(Some(replies)) = received.recv().await {
                    replies.into_iter().for_each(Waker::wake);
                }
            });
        },
    ))?;
    Ok(thread)
}
