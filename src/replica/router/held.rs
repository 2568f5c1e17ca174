//! Replies that wait for the local apply.
//!
//! Redis sends a write's pub/sub messages and invalidations before its reply. A follower produces
//! them at apply, so the leader's response waits until then. The wait is bounded. A client whose
//! reply is released early is reported, so that its cache can be invalidated first.

use std::collections::{BTreeSet, VecDeque};

use raftkv_storage::types::Index;

use super::output::Output;

const TIMEOUT_MS: u64 = 500;

#[derive(Debug)]
struct Held {
    reply: Output,
    origin: u64,
    index: Index,
    deadline_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct HeldReplies {
    queue: VecDeque<Held>,
    /// The index of the last reply that timed out. Nothing waits until it is applied, or a follower
    /// that is far behind would delay every request.
    overdue: Index,
    /// The clients whose replies the last [`HeldReplies::release`] has released before their
    /// entries were applied.
    pub(super) early: BTreeSet<u64>,
}

impl HeldReplies {
    pub(super) fn hold(&mut self, reply: Output, origin: u64, index: Index, now_ms: u64) {
        self.queue.push_back(Held { reply, origin, index, deadline_ms: now_ms + TIMEOUT_MS });
    }

    pub(super) fn release(&mut self, applied: Index, now_ms: u64, output: &mut VecDeque<Output>) {
        if self.queue.is_empty() && self.early.is_empty() {
            return;
        }
        if let Some(late) = self.queue.front().filter(|held| held.deadline_ms <= now_ms) {
            self.overdue = late.index;
        }
        let is_lagging = applied < self.overdue;
        self.early.clear();
        while let Some(held) = self.queue.pop_front_if(|held| is_lagging || held.index <= applied) {
            self.early.extend((held.index > applied).then_some(held.origin));
            output.push_back(held.reply);
        }
    }

    pub(super) fn release_all(&mut self, output: &mut VecDeque<Output>) {
        output.extend(self.queue.drain(..).map(|held| held.reply));
    }
}
