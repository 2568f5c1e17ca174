//! Follower reads: linearizable reads on a follower through ReadIndex (end of thesis §6.4).
//!
//! A follower may lag without knowing it, so it asks the leader for a read index:
//!
//! 1. [`Raft::read_anywhere`] queues a read. At the end of the turn the follower sends one
//!    `RequestReadIndex` for all queued reads, unless one is in flight.
//! 2. The leader adds the request to its next ReadIndex round (`read.rs`).
//! 3. It responds once the round is confirmed and the follower has received all entries
//!    committed by then. Meanwhile it replicates to this follower without delay, even outside the
//!    preferred quorum.
//! 4. The follower commits up to the read index, and returns the reads in `Ready::reads`. It need
//!    not have synced those entries: a majority has, and the term at the read index proves that
//!    they are the leader's (Log Matching).
//!
//! Reads are returned in `Ready::refused`, to be retried at the leader, if the follower is catching
//! up, has lost acknowledged entries, or gets no response in time.
//!
//! Each request carries a random nonce, so a response to another request, or from before a restart,
//! confirms nothing. A lost request is resent. Reads of an earlier term are dropped; the caller
//! detects this from the change of leader.

use super::message::Message;
use super::{Index, NodeId, NotLeader, Raft, ReadId, RoleState, Term};
use crate::small_map::SmallMap;

/// A follower's reads that need a read index from the leader of `term`.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    term: Term,
    /// Reads that wait for the next request.
    queued: Vec<ReadId>,
    /// Reads covered by the request in flight.
    in_flight: Vec<ReadId>,
    nonce: u64,
    /// Ticks since the request was first sent, and since it was last sent.
    waited: u32,
    elapsed: u32,
}

/// The nonces of the ReadIndex requests that a leader has received, by follower.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadIndexRequests {
    /// Requests that wait for the next round.
    pub(super) queued: SmallMap<NodeId, u64>,
    /// Requests covered by the round in flight.
    pub(super) waiting: SmallMap<NodeId, u64>,
    /// Confirmed requests with their read index. Each waits until its follower has that index.
    confirmed: SmallMap<NodeId, (u64, Index)>,
}

impl ReadIndexRequests {
    /// Returns whether a follower has a pending request, and so needs entries without delay.
    pub(super) fn awaits(&self, follower: NodeId) -> bool {
        self.confirmed.contains_key(&follower)
            || self.waiting.contains_key(&follower)
            || self.queued.contains_key(&follower)
    }

    /// Queues a request, unless it repeats one that is in progress.
    fn enqueue(&mut self, follower: NodeId, nonce: u64) {
        let confirmed = self.confirmed.get(&follower).map(|(nonce, _)| nonce);
        if self.waiting.get(&follower).or(confirmed) != Some(&nonce) {
            self.queued.insert(follower, nonce);
        }
    }

    /// Marks the requests of the completed round as confirmed, with `commit` as their read index.
    pub(super) fn confirm(&mut self, commit: Index) {
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        self.confirmed.extend(waiting.map(|(follower, nonce)| (follower, (nonce, commit))));
    }
}

impl Raft {
    /// Queues a linearizable read; on the leader, this is [`Raft::read`]. A follower returns the
    /// read in [`Ready::reads`](super::Ready::reads) or [`Ready::refused`](super::Ready::refused),
    /// or drops it if the term changes.
    ///
    /// # Errors
    /// No leader is known. The read was not queued.
    pub fn read_anywhere(&mut self, id: ReadId) -> Result<(), NotLeader> {
        if !matches!(self.role, RoleState::Follower { leader: Some(_) }) {
            return self.read(id);
        }
        self.follower_reads().queued.push(id);
        Ok(())
    }

    /// Returns the pending reads, after dropping those of an earlier term.
    fn follower_reads(&mut self) -> &mut FollowerReads {
        let term = self.term();
        if self.follower_reads.term != term {
            self.follower_reads = FollowerReads { term, ..FollowerReads::default() };
        }
        &mut self.follower_reads
    }

    /// Sends one request for all queued reads, unless one is in flight.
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

    /// Resends the request after a heartbeat interval, and refuses its reads after the minimum
    /// election timeout.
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

    /// Queues a follower's ReadIndex request, replacing its older queued one.
    pub(super) fn handle_request_read_index(&mut self, from: NodeId, nonce: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        // The request does not count for check-quorum: a fenced follower sends it too.
        if leader.peers.contains_key(&from) {
            leader.reads.follower_requests.enqueue(from, nonce);
        }
    }

    /// Responds to the followers that have reached their read index. A follower that is not
    /// receiving entries gets index zero, a refusal: it may be far behind or have lost entries.
    pub(super) fn answer_read_index_requests(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let mut answers = Vec::new();
        leader.reads.follower_requests.confirmed.retain(|follower, (nonce, index)| {
            let Some(progress) = leader.peers.get(follower) else { return false };
            let is_replicating = progress.is_receiving();
            let is_caught_up = progress.match_index.max(progress.received_index) >= *index;
            if is_caught_up || !is_replicating {
                answers.push((*follower, *nonce, if is_replicating { *index } else { 0 }));
            }
            !is_caught_up && is_replicating
        });
        for (to, nonce, index) in answers {
            self.send(to, Message::RequestReadIndexResponse { nonce, index });
        }
    }

    /// Commits up to the read index, and releases the reads in flight. Refuses them if the leader
    /// has refused the request, or if this log lacks the entry at the read index.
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
        // A read index is of the leader's term. This log may hold another entry there.
        let is_held = index <= self.commit_index || self.log.term_at(index) == Some(self.term());
        if index == 0 || !is_held {
            self.effects.refused.append(&mut reads);
        } else {
            self.commit_to(index);
            self.effects.reads.append(&mut reads);
        }
    }
}
