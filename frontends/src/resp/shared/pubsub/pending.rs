//! Subscription changes that have been received but are not yet in effect on all nodes.
//!
//! Many clients send SUBSCRIBE, do not wait for the confirmation, and publish on another
//! connection. Redis runs the two in order of arrival, so later writes on this node wait here.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::resp::shared::barrier::SHORT_DEADLINE;
use crate::resp::shared::runtimes::Runtimes;

/// The changes in progress, numbered in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    next_number: AtomicU64,
    numbers: watch::Sender<BTreeSet<u64>>,
    /// The size of `numbers`, which writers read without a lock.
    len: AtomicUsize,
}

/// One change, which is in progress until this is dropped.
#[derive(Debug)]
pub(crate) struct PendingChange {
    all: Arc<PendingChanges>,
    number: u64,
}

impl PendingChanges {
    pub(crate) fn begin(self: &Arc<Self>) -> PendingChange {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.numbers.send_modify(|numbers| _ = numbers.insert(number));
        self.len.fetch_add(1, Ordering::Relaxed);
        PendingChange { all: Arc::clone(self), number }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len.load(Ordering::Relaxed) == 0
    }

    /// Waits, for a bounded time, until the changes that were sent before this call have ended.
    pub(crate) async fn settle(&self, runtimes: &Runtimes) {
        let rounds = async {
            self.wait_for_begun().await;
            // A connection does not read during a change, so its socket may hold another.
            runtimes.poll_others().await;
            self.wait_for_begun().await;
        };
        let _ = timeout(SHORT_DEADLINE, rounds).await;
    }

    async fn wait_for_begun(&self) {
        let end = self.next_number.load(Ordering::Relaxed);
        let mut numbers = self.numbers.subscribe();
        let _ = numbers.wait_for(|numbers| numbers.range(..end).next().is_none()).await;
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.all.len.fetch_sub(1, Ordering::Relaxed);
        self.all.numbers.send_modify(|numbers| _ = numbers.remove(&self.number));
    }
}
