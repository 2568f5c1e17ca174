//! Reads at a follower that are as fresh as the leader's (thesis §6.4, at its end).
//!
//! A follower may be behind without knowing. The leader knows how far everybody has to be, so the
//! follower asks. The conversation, down this file:
//!
//! 1. [`Raft::read_anywhere`] queues a read. At the end of the turn one question goes to the leader
//!    for all that are queued, unless one is on its way.
//! 2. The leader treats the question as a read of its own: it joins the next round (`read.rs`).
//! 3. When the round is answered, and the follower has acknowledged all that is committed by then,
//!    the leader says so. Until that is so it sends to this follower at once, whoever is in front.
//! 4. To the follower the answer says two things: your log is committed up to this index, and you
//!    have all that was committed when you asked. The reads come out in `Ready::reads`, as a
//!    leader's do.
//!
//! A follower that is being brought up to date would have its clients wait for long, and so would
//! one whose question has no answer. The leader had better be asked then: the reads come out in
//! `Ready::refused`. So they do where a follower has lost what it had acknowledged, of which the
//! leader need not know yet.
//!
//! The number of a question is drawn at random, so that an answer to another one, or to an earlier
//! life of the follower, answers nothing. A question that was lost is asked again. What was asked
//! of the leader of another term is forgotten; whoever waits sees that the leader has changed.

use std::collections::BTreeMap;

use super::message::Message;
use super::progress::ProgressState;
use super::{Index, NodeId, NotLeader, Raft, ReadId, RoleState, Term};

/// What a follower asks the leader of its term.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    term: Term,
    /// Reads for which nobody has been asked yet.
    queued: Vec<ReadId>,
    /// Those that wait for the answer.
    in_flight: Vec<ReadId>,
    nonce: u64,
    /// Ticks since the question was sent first, and last.
    waited: u32,
    elapsed: u32,
}

/// The questions of a leader's followers, by who asks: their numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadIndexRequests {
    /// For which no round has begun yet.
    pub(super) queued: BTreeMap<NodeId, u64>,
    /// For which one is on its way.
    pub(super) waiting: BTreeMap<NodeId, u64>,
    /// To be answered when the follower has everything up to an index.
    confirmed: BTreeMap<NodeId, (u64, Index)>,
}

impl ReadIndexRequests {
    /// Returns whether a follower is to have all entries soon.
    pub(super) fn awaits(&self, follower: NodeId) -> bool {
        self.confirmed.contains_key(&follower)
            || self.waiting.contains_key(&follower)
            || self.queued.contains_key(&follower)
    }

    /// Takes a question, unless it is one that is being dealt with: asked again, it is about no
    /// more than before.
    fn enqueue(&mut self, follower: NodeId, nonce: u64) {
        let confirmed = self.confirmed.get(&follower).map(|(nonce, _)| nonce);
        if self.waiting.get(&follower).or(confirmed) != Some(&nonce) {
            self.queued.insert(follower, nonce);
        }
    }

    /// Takes notice that a round has confirmed what waited for it.
    pub(super) fn confirm(&mut self, commit: Index) {
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        self.confirmed.extend(waiting.map(|(follower, nonce)| (follower, (nonce, commit))));
    }
}

impl Raft {
    /// Asks to read what was committed before now, at the leader or at a follower. The read comes
    /// back in [`Ready::reads`](super::Ready::reads) or [`Ready::refused`](super::Ready::refused),
    /// or never, if the leader changes.
    ///
    /// # Errors
    /// Without a leader nobody knows what is committed.
    pub fn read_anywhere(&mut self, id: ReadId) -> Result<(), NotLeader> {
        if !matches!(self.role, RoleState::Follower { leader: Some(_) }) {
            return self.read(id);
        }
        self.follower_reads().queued.push(id);
        Ok(())
    }

    /// Returns what is asked of the leader of this term.
    fn follower_reads(&mut self) -> &mut FollowerReads {
        let term = self.term();
        if self.follower_reads.term != term {
            self.follower_reads = FollowerReads { term, ..FollowerReads::default() };
        }
        &mut self.follower_reads
    }

    /// Asks the leader for all reads that are queued, unless a question is on its way.
    pub(super) fn request_read_index(&mut self) {
        let RoleState::Follower { leader: Some(_) } = self.role else { return };
        let pending = self.follower_reads();
        if pending.queued.is_empty() || !pending.in_flight.is_empty() {
            return;
        }
        std::mem::swap(&mut pending.queued, &mut pending.in_flight);
        (self.follower_reads.nonce, self.follower_reads.waited) = (self.random.next(), 0);
        self.send_read_index_request();
    }

    /// Asks again what has had no answer for as long as it takes to hear from a leader that lives,
    /// and gives up after the least election timeout.
    pub(super) fn tick_follower_reads(&mut self) {
        let (retry_ticks, timeout_ticks) =
            (self.options.heartbeat_ticks, self.options.election_ticks.start);
        let pending = self.follower_reads();
        if pending.in_flight.is_empty() {
            return;
        }
        pending.waited += 1;
        pending.elapsed += 1;
        let (has_timed_out, is_late) =
            (pending.waited >= timeout_ticks, pending.elapsed > retry_ticks);
        if has_timed_out {
            self.effects.refused.append(&mut self.follower_reads.in_flight);
        } else if is_late {
            self.send_read_index_request();
        }
    }

    fn send_read_index_request(&mut self) {
        let RoleState::Follower { leader: Some(leader) } = self.role else { return };
        self.follower_reads.elapsed = 0;
        let nonce = self.follower_reads.nonce;
        self.send_response(leader, Message::RequestReadIndex { nonce });
    }

    /// Takes the question of a follower. A newer one takes the place of an older one.
    pub(super) fn handle_request_read_index(&mut self, from: NodeId, nonce: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        progress.silent_ticks = 0;
        leader.reads.follower_requests.enqueue(from, nonce);
    }

    /// Answers the followers that have all they need; and with zero those that will not have it
    /// soon, or of which that is not certain: who has been away may have lost it.
    pub(super) fn answer_read_index_requests(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let mut answers = Vec::new();
        leader.reads.follower_requests.confirmed.retain(|follower, (nonce, index)| {
            let Some(progress) = leader.peers.get(follower) else { return false };
            let is_replicating = progress.state() == ProgressState::Replicate;
            let is_caught_up = progress.match_index >= *index;
            if is_caught_up || !is_replicating {
                answers.push((*follower, *nonce, if is_replicating { *index } else { 0 }));
            }
            !is_caught_up && is_replicating
        });
        for (to, nonce, index) in answers {
            self.send(to, Message::RequestReadIndexResponse { nonce, index });
        }
    }

    /// Hands out the reads that the leader has answered, unless the log does not reach as far as
    /// the leader takes it to: then this server has lost something.
    pub(super) fn handle_request_read_index_response(
        &mut self,
        from: NodeId,
        nonce: u64,
        index: Index,
    ) {
        if !self.follow(from) {
            return;
        }
        let pending = self.follower_reads();
        if pending.nonce != nonce || pending.in_flight.is_empty() {
            return;
        }
        let mut reads = std::mem::take(&mut pending.in_flight);
        // A read index is of the leader's term. A rolled-back log may hold another entry there.
        let is_held = index <= self.commit_index || self.log.term_at(index) == Some(self.term());
        if index == 0 || !is_held {
            self.effects.refused.append(&mut reads);
        } else {
            self.commit_to(index);
            self.effects.reads.append(&mut reads);
        }
    }
}
