//! Concurrency limit for tests that start real clusters.
//!
//! A node that gets no CPU, or whose sync stalls, causes an election. Permits are counted per
//! thread, so a test that starts several clusters never waits for itself. It must not start one on
//! another thread while it holds a permit.
//!
//! Permits are granted in the order of the requests. If shared ones could overtake an exclusive
//! one, more and more test threads would wait for it, until tests ran one at a time.

use std::collections::HashSet;
use std::sync::{Condvar, Mutex};
use std::thread::{self, ThreadId};

use super::scratch;

/// Returns the number of threads that may run clusters at once.
fn threads_max() -> usize {
    if scratch::is_in_memory() { 10 } else { 4 }
}

/// Granted and waiting requests, oldest first.
static HOLDERS: Mutex<Vec<Holder>> = Mutex::new(Vec::new());
static RELEASED: Condvar = Condvar::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Holder {
    thread: ThreadId,
    is_exclusive: bool,
}

/// Permission to run clusters, released on drop.
#[derive(Debug)]
#[must_use]
pub struct Permit(Holder);

impl Permit {
    /// Waits until no other thread runs a cluster, and keeps the others out. For tests that
    /// saturate the machine or are sensitive to load. Take it before starting any cluster.
    pub fn exclusive() -> Self {
        Self::acquire(true)
    }

    /// Waits until fewer than the maximum number of threads run clusters. A `Cluster` takes this
    /// permit by itself.
    pub fn shared() -> Self {
        Self::acquire(false)
    }

    fn acquire(is_exclusive: bool) -> Self {
        let this = Holder { thread: thread::current().id(), is_exclusive };
        let must_wait = |holders: &mut Vec<Holder>| {
            let earlier = || holders.iter().take_while(|other| other.thread != this.thread);
            earlier().any(|other| is_exclusive || other.is_exclusive)
                || earlier().map(|other| other.thread).collect::<HashSet<_>>().len()
                    >= threads_max()
        };
        let mut holders = HOLDERS.lock().unwrap();
        // A thread's further permits share the queue position of its first.
        let own = holders.iter().position(|other| other.thread == this.thread);
        let place = own.unwrap_or(holders.len());
        holders.insert(place, this);
        drop(RELEASED.wait_while(holders, must_wait).unwrap());
        Self(this)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut holders = HOLDERS.lock().unwrap();
        let at = holders.iter().position(|holder| *holder == self.0).unwrap();
        holders.remove(at);
        RELEASED.notify_all();
    }
}
