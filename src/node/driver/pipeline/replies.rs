//! The replies of one event-loop iteration, which reach group commit and each I/O thread at once.

use std::sync::Arc;
use std::task::Waker;

use raftkv_replica::Outcome;
use raftkv_replica::requests::BatchId;
use tokio::time::Instant;

use crate::process::io_threads::ThreadIndex;
use crate::requests::client::Request;
use crate::shared::NodeShared;

#[derive(Debug)]
pub(super) struct Replies {
    shared: Arc<NodeShared>,
    batches: Vec<BatchId>,
    by_thread: Vec<Vec<Waker>>,
}

impl Replies {
    pub(super) fn new(shared: Arc<NodeShared>) -> Self {
        let by_thread = (0..shared.io_threads.len()).map(|_| Vec::new()).collect();
        Self { shared, batches: Vec::new(), by_thread }
    }

    /// Sends an outcome. [`Replies::flush`] wakes the clients on I/O threads.
    pub(super) fn send(&mut self, request: &mut Request, outcome: Outcome) {
        self.record(request.batch);
        let now = Instant::now();
        request.reply(outcome, |client, outcome| match client.send(outcome, now) {
            Some((waker, Some(ThreadIndex(index)))) => self.by_thread[index].push(waker),
            Some((waker, None)) => waker.wake(),
            None => {}
        });
    }

    /// Tells group commit that a request no longer delays the next batch.
    pub(super) fn record(&mut self, batch: Option<BatchId>) {
        self.batches.extend(batch);
    }

    pub(super) fn flush(&mut self, now: Instant) {
        if !self.batches.is_empty() {
            self.shared.queue.record_replies(self.batches.drain(..), now);
        }
        for (index, replies) in self.by_thread.iter_mut().enumerate() {
            if !replies.is_empty() {
                let next = Vec::with_capacity(replies.len());
                self.shared
                    .io_threads
                    .deliver(ThreadIndex(index), std::mem::replace(replies, next));
            }
        }
    }
}
