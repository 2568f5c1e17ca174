//! Follower reads: linearizable reads on a follower through ReadIndex (end of thesis §6.4).
//!
//! A follower may lag without knowing it, so it asks the leader for a read index:
//!
//! 1. [`Raft::read_anywhere`] queues a read. At the end of the turn the follower sends one
//!    `RequestReadIndex` for all queued reads. Requests overlap, and a response also covers the
//!    reads of all earlier ones.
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
//! The first request of a term carries a random nonce, so a response from before a restart confirms
//! nothing. The newest request is resent if it is lost. Reads of an earlier term are dropped; the
//! caller detects this from the change of leader.
//!
//! # Reads in one round trip
//!
//! Later requests count up from that nonce. Like a heartbeat response, such a *consecutive* request
//! shows that its sender knew no higher term after its reads had arrived, however late it is
//! delivered. If the sender and the leader are a quorum, no newer leader existed then, so step 2
//! is skipped. The response follows the entries without waiting for their acknowledgement.
//!
//! A server that has lost its disk may have forgotten a higher term (`disk_loss.rs`). While it
//! recovers, all its nonces are random, as are those of older releases, so each needs a round.

use std::collections::VecDeque;

use super::IN_FLIGHT_MAX;
use crate::message::{Message, Round};
use crate::{Index, NodeId, NotLeader, Raft, ReadId, RoleState, Term};

/// A follower's reads that need a read index from the leader of `term`.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct FollowerReads {
    term: Term,
    /// Reads that wait for the next request.
    queued: Vec<ReadId>,
    /// Oldest first.
    in_flight: VecDeque<SentRequest>,
    /// The nonce of the newest request, and the ticks since it was last sent.
    nonce: Option<u64>,
    elapsed: u32,
}

#[derive(Clone, Debug, Hash)]
struct SentRequest {
    nonce: u64,
    reads: Vec<ReadId>,
    /// Ticks since it was first sent.
    waited: u32,
}

/// The ReadIndex requests that a leader has not answered yet, oldest first.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ReadIndexRequests(Vec<ReceivedRequest>);

#[derive(Clone, Debug, Hash)]
struct ReceivedRequest {
    follower: NodeId,
    nonce: u64,
    is_consecutive: bool,
    /// The first round that confirms it; zero if it needs none.
    round: Round,
    /// The read index, once it is confirmed.
    index: Option<Index>,
}

impl ReadIndexRequests {
    /// Returns whether a follower has a pending request, and so needs entries without delay.
    pub(crate) fn awaits(&self, follower: NodeId) -> bool {
        self.0.iter().any(|request| request.follower == follower)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether to queue a request: it is no duplicate, and its follower is below the limit.
    fn admits(&self, follower: NodeId, nonce: u64) -> bool {
        let mut pending = self.0.iter().filter(|request| request.follower == follower).zip(1..);
        pending.all(|(request, count)| request.nonce != nonce && count < IN_FLIGHT_MAX)
    }
}

impl Raft {
    /// Queues a linearizable read; on the leader, this is [`Raft::read`]. A follower returns the
    /// read in [`Ready::reads`](crate::Ready::reads) or [`Ready::refused`](crate::Ready::refused),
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

    /// Sends one request for all queued reads, unless an earlier one is overdue: a leader of an
    /// older release keeps only the newest, and might otherwise never answer.
    pub(crate) fn request_read_index(&mut self) {
        let RoleState::Follower { leader: Some(_) } = self.role else { return };
        let overdue_ticks = self.options.election_ticks.start / 4;
        let FollowerReads { queued, in_flight, .. } = self.follower_reads();
        let is_overdue = in_flight.front().is_some_and(|oldest| oldest.waited > overdue_ticks);
        if queued.is_empty() || is_overdue || in_flight.len() >= IN_FLIGHT_MAX {
            return;
        }
        let reads = std::mem::take(queued);
        let previous = self.follower_reads.nonce.filter(|_| !self.is_recovering());
        let nonce = previous.map_or_else(|| self.random.next(), |nonce| nonce.wrapping_add(1));
        self.follower_reads.nonce = Some(nonce);
        self.follower_reads.in_flight.push_back(SentRequest { nonce, reads, waited: 0 });
        self.send_read_index_request();
    }

    /// Resends the newest request after a heartbeat interval, and refuses a request's reads after
    /// the minimum election timeout.
    pub(crate) fn tick_follower_reads(&mut self) {
        if self.follower_reads().in_flight.is_empty() {
            return;
        }
        let pending = &mut self.follower_reads;
        pending.elapsed += 1;
        pending.in_flight.iter_mut().for_each(|request| request.waited += 1);
        let timeout_ticks = self.options.election_ticks.start;
        while let Some(request) = pending.in_flight.pop_front_if(|it| it.waited >= timeout_ticks) {
            self.effects.refused.extend(request.reads);
        }
        if pending.elapsed > self.options.heartbeat_ticks {
            self.send_read_index_request();
        }
    }

    fn send_read_index_request(&mut self) {
        let RoleState::Follower { leader: Some(leader) } = self.role else { return };
        let Some(&SentRequest { nonce, .. }) = self.follower_reads.in_flight.back() else { return };
        self.follower_reads.elapsed = 0;
        self.send_response(leader, Message::RequestReadIndex { nonce });
    }

    /// Queues a follower's ReadIndex request. Asks for a ReadIndex round, unless the request is
    /// consecutive and so already proves leadership (see the module documentation).
    pub(crate) fn handle_request_read_index(&mut self, from: NodeId, nonce: u64) {
        let needs_others = !self.is_quorum(|id| id == self.id || id == from);
        let needs_round = needs_others || !self.knows_commit();
        let RoleState::Leader(leader) = &mut self.role else { return };
        // The request does not count for check-quorum: a fenced follower sends it too.
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if !leader.read_requests.admits(from, nonce) {
            return;
        }
        let is_consecutive = progress.read_nonce.replace(nonce) == Some(nonce.wrapping_sub(1));
        let round = if needs_round || !is_consecutive { leader.reads.request_round() } else { 0 };
        let request = ReceivedRequest { follower: from, nonce, is_consecutive, round, index: None };
        leader.read_requests.0.push(request);
    }

    /// Responds to the followers that have reached their read index. A follower that is not
    /// receiving entries gets index zero, a refusal: it may be far behind or have lost entries.
    pub(crate) fn answer_read_index_requests(&mut self) {
        let (announced, term) = (self.announced_commit(), self.term());
        let RoleState::Leader(leader) = &mut self.role else { return };
        if leader.read_requests.is_empty() {
            return;
        }
        // No server has applied a withheld entry, so a read need not see it. A follower that may be
        // recovering does need the commit index, and waits until that is announced.
        let is_current = self.log.term_at(announced) == Some(term);
        let mut answers = Vec::new();
        leader.read_requests.0.retain_mut(|request| {
            let Some(progress) = leader.peers.get(&request.follower) else { return false };
            if request.round > leader.reads.confirmed_round
                || progress.fence_index > self.commit_index
            {
                return true;
            }
            let may_lag = is_current && request.is_consecutive && progress.fence_index <= announced;
            let index =
                request.index.get_or_insert(if may_lag { announced } else { self.commit_index });
            if *index > announced && progress.is_receiving() {
                return true;
            }
            let is_replicating = progress.is_receiving();
            let is_caught_up = progress.match_index.max(progress.received_index) >= *index;
            let is_sent = request.is_consecutive && progress.next_index > *index;
            let has_entries = is_caught_up || is_sent;
            // A fenced follower acknowledges nothing until it has this response.
            let is_silent = !progress.is_recently_active(&self.options);
            let is_due = has_entries || !is_replicating || is_silent;
            if is_due {
                let index = if is_replicating && has_entries { *index } else { 0 };
                answers.push((request.follower, request.nonce, index));
            }
            !is_due
        });
        for (to, nonce, index) in answers {
            self.send(to, Message::RequestReadIndexResponse { nonce, index });
        }
    }

    /// Commits up to the read index, and releases the reads of this request and of earlier ones.
    /// Refuses them if the leader has, or if this log lacks the entry at the read index.
    pub(crate) fn handle_request_read_index_response(
        &mut self,
        from: NodeId,
        nonce: u64,
        index: Index,
    ) {
        if !self.follow(from) {
            return;
        }
        let in_flight = &mut self.follower_reads().in_flight;
        let Some(at) = in_flight.iter().position(|request| request.nonce == nonce) else { return };
        let mut reads = in_flight.drain(..=at).flat_map(|request| request.reads).collect();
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
