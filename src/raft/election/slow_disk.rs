//! Elections on slow disks: the election timeout does not count the time that a sync takes.
//!
//! An election needs the candidate's sync and then a voter's, and either may outlast any timeout.
//! If each timeout began a new term, no vote would ever arrive in time. Four rules prevent that
//! without a backoff, which would delay elections on fast disks:
//!
//! 1. A server without a leader stops its election timer while it syncs a term or a vote.
//! 2. Meanwhile it refuses pre-votes. A new term then needs a majority that is not syncing, and
//!    only a majority of faster disks can overtake a candidate.
//! 3. A candidate that times out stays in its term and repeats its request, until a pre-vote shows
//!    that a majority is free for the next term.
//! 4. If a vote took an election timeout to sync, the candidate may have to ask for it again. After
//!    the sync, rules 1 and 2 therefore hold for the sync's duration, up to two maximum timeouts.
//!    Otherwise a new term could begin just before the winner is known, and cost two more syncs.
//!
//! The core learns of the sync from a *receipt*: a `RequestVoteResponse` to itself, which the
//! caller steps back in after fsync. A candidate's own vote is its receipt.

use crate::message::{Envelope, Message};
use crate::{Raft, RoleState, Term};

impl Raft {
    /// Returns whether this server has no leader, and waits for a term or vote to become durable,
    /// or for the result of a slow vote.
    pub(crate) fn is_syncing_vote(&self) -> bool {
        self.receipts_due > 0 || self.vote_wait_ticks > 0
    }

    /// Measures the sync of a vote for another server, and then counts that time down (rule 4).
    pub(crate) fn tick_vote_wait(&mut self) {
        if self.receipts_due == 0 {
            self.vote_wait_ticks -= 1;
        } else if self.hard_state.vote.is_some_and(|vote| vote != self.id) {
            let ticks_max = self.options.election_ticks.end.saturating_mul(2);
            self.vote_wait_ticks = self.vote_wait_ticks.saturating_add(1).min(ticks_max);
        }
    }

    /// Asks for a receipt for this turn's new term or vote, unless there is a leader.
    pub(crate) fn request_receipt(&mut self) {
        if self.leader().is_some() {
            return;
        }
        let term = self.term();
        if term != self.written_hard_state.term {
            self.receipts_due = 0;
        }
        if !self.effects.promises.iter().any(|it| is_receipt(it, term)) {
            let message = Message::RequestVoteResponse { pre: false, granted: false };
            self.send_after_sync(self.id, message);
        }
        self.receipts_due += self.effects.promises.iter().filter(|it| is_receipt(it, term)).count();
    }

    /// Counts a message if it is a receipt of the current term. An older one says nothing about the
    /// write of this term, which comes after it.
    pub(crate) fn note_receipt(&mut self, envelope: &Envelope) {
        if envelope.to == self.id && is_receipt(envelope, self.term()) {
            self.receipts_due = self.receipts_due.saturating_sub(1);
            if self.receipts_due == 0 && self.vote_wait_ticks < self.options.election_ticks.start {
                self.vote_wait_ticks = 0;
            }
        }
    }

    /// Returns whether the next tick ends the election timeout, and so expires all votes so far.
    pub fn is_about_to_time_out(&self) -> bool {
        !self.is_syncing_vote() && self.election_elapsed.saturating_add(1) >= self.election_timeout
    }

    /// Repeats a candidate's request. The votes so far expire: a voter may have lost its disk
    /// since, and then waits for only one election timeout (`disk_loss.rs`).
    pub(crate) fn repeat_vote_requests(&mut self) {
        let RoleState::Candidate { granted, .. } = &mut self.role else { return };
        granted.retain(|voter| *voter == self.id);
        let last = self.log.last();
        for to in self.other_voters() {
            self.send_after_sync(to, Message::RequestVote { pre: false, last, transfer: false });
        }
    }
}

fn is_receipt(Envelope { from, to, term, message }: &Envelope, current: Term) -> bool {
    from == to
        && *term == current
        && matches!(message, Message::RequestVoteResponse { pre: false, .. })
}
