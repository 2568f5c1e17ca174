//! Concurrency limit for tests that start real clusters.
//!
//! The test harness runs one test per core, but all clusters sync to the same disk, and a stalled
//! sync causes an election. Permits are counted per thread, so a test that starts several clusters
//! never waits for itself.

use std::collections::HashSet;
use std::sync::{Condvar, Mutex};
use std::thread::{self, ThreadId};

/// The number of threads that may run clusters at once.
const THREADS_MAX: usize = 8;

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

    /// Waits for a free place. A `Cluster` takes this permit by itself.
    pub fn shared() -> Self {
        Self::acquire(false)
    }

    fn acquire(is_exclusive: bool) -> Self {
        let this = Holder { thread: thread::current().id(), is_exclusive };
        let must_wait = |holders: &mut Vec<Holder>| {
            let others = || holders.iter().filter(|other| other.thread != this.thread);
            others().any(|other| is_exclusive || other.is_exclusive)
                || others().map(|other| other.thread).collect::<HashSet<_>>().len() >= THREADS_MAX
        };
        RELEASED.wait_while(HOLDERS.lock().unwrap(), must_wait).unwrap().push(this);
        Self(this)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut holders = HOLDERS.lock().unwrap();
        let at = holders.iter().position(|holder| *holder == self.0).unwrap();
        holders.swap_remove(at);
        RELEASED.notify_all();
    }
}
