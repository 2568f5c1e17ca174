//! ReadIndex (thesis §6.4): linearizable reads without a log entry.
//!
//! A leader may have been deposed without knowing it, so it confirms its leadership before a read:
//!
//! 1. [`Raft::read`] queues the read. It waits until the leader has committed an entry of its own
//!    term, because only then is the commit index known to be current (§8).
//! 2. At the end of a turn, all queued reads start one *round*, unless one is in flight: a
//!    heartbeat that carries the round number. These reads must see all entries committed by then.
//! 3. A response shows that its sender knew no higher term. Once a majority has responded, no newer
//!    leader can have committed anything before the round began.
//! 4. The reads are returned in `Ready::reads`. All entries that they must see are in
//!    `Ready::committed` of this or an earlier turn, so no read index is stored: the caller serves
//!    them after applying those entries.
//!
//! Round numbers start at zero in each term and only increase, so a delayed or duplicated response
//! cannot confirm a round that began after it was sent. Follower reads share these rounds
//! (`follower_read.rs`).
//!
//! A leader that steps down drops its reads. The caller sees the role change and redirects them.

use super::follower_read::ReadIndexRequests;
use super::message::{Message, Round};
use super::quorum::quorum_reached;
use super::{EntryId, NodeId, NotLeader, Raft, ReadId, RoleState};

/// A leader's pending reads and ReadIndex round. The caller must bound the number of reads.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    /// The last round that was begun.
    pub(super) round: Round,
    /// Reads for which no round has begun yet.
    pub(super) queued: Vec<ReadId>,
    /// Reads that wait for a round to be answered.
    pub(super) waiting: Vec<ReadId>,
    /// The round that `waiting` needs. A response to a later round counts too.
    awaited_round: Round,
    /// The ReadIndex requests of followers.
    pub(super) follower_requests: ReadIndexRequests,
}

impl Reads {
    /// Returns whether reads wait for a round in flight.
    pub(super) fn is_round_in_flight(&self) -> bool {
        !self.waiting.is_empty() || !self.follower_requests.waiting.is_empty()
    }
}

impl Raft {
    /// Queues a linearizable read. It is returned in [`Ready::reads`](super::Ready::reads), or in
    /// [`Ready::leased`](super::Ready::leased) under a lease. It is dropped if the leader steps
    /// down first.
    ///
    /// # Errors
    /// This server is not the leader. The read was not queued.
    pub fn read(&mut self, id: ReadId) -> Result<(), NotLeader> {
        let leader = self.leader();
        let RoleState::Leader(state) = &mut self.role else { return Err(NotLeader { leader }) };
        state.reads.queued.push(id);
        Ok(())
    }

    /// Returns whether an entry of the current term is committed. Only then is a leader's commit
    /// index known to cover all entries committed in earlier terms (§8).
    pub(super) fn knows_commit(&self) -> bool {
        self.log.term_at(self.commit_index) == Some(self.term())
    }

    /// Begins one ReadIndex round for all queued reads, once an entry of this term is committed.
    /// Only one round is in flight at a time, so reads that arrive meanwhile share the next. The
    /// next heartbeat repeats a lost round.
    pub(super) fn begin_read_round(&mut self) {
        let knows_commit = self.knows_commit();
        let RoleState::Leader(leader) = &mut self.role else { return };
        let reads = &mut leader.reads;
        let is_wanted = !reads.queued.is_empty() || !reads.follower_requests.queued.is_empty();
        if !is_wanted || reads.is_round_in_flight() || !knows_commit {
            return;
        }
        reads.round += 1;
        reads.awaited_round = reads.round;
        std::mem::swap(&mut reads.waiting, &mut reads.queued);
        std::mem::swap(&mut reads.follower_requests.waiting, &mut reads.follower_requests.queued);
        leader.heartbeat_due = true;
        // A leader without peers is its own majority.
        self.confirm_reads();
    }

    /// Handles a heartbeat. The response acknowledges no entries, so it need not wait for a log
    /// write.
    pub(super) fn handle_heartbeat(&mut self, from: NodeId, commit: EntryId, round: Round) {
        if !self.follow(from) {
            return;
        }
        let last = self.log.last().index;
        // This follower has acknowledged the entry, but check index and term: a disk loss or
        // rollback may have removed it, or restored an entry that it had replaced.
        if self.log.contains(commit) {
            self.commit_to(commit.index);
        }
        let pledge_us = self.grant_lease();
        self.send_response(from, Message::HeartbeatResponse { round, last, pledge_us });
        self.request_recovery(from);
    }

    /// Records a heartbeat response for check-quorum, retransmission, the lease and ReadIndex.
    pub(super) fn handle_heartbeat_response(
        &mut self,
        from: NodeId,
        round: Round,
        last: u64,
        pledge_us: u64,
    ) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if round > leader.reads.round {
            return; // Invalid: this round has not begun.
        }
        progress.silent_ticks = 0;
        progress.round = progress.round.max(round);
        progress.answered_heartbeat(last, &self.options);
        self.handle_lease_grant(from, round, pledge_us);
        self.confirm_reads();
    }

    /// Hands out the reads of the round if a quorum has answered it.
    pub(super) fn confirm_reads(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if !leader.reads.is_round_in_flight() {
            return;
        }
        let reads = &mut leader.reads;
        let answered = quorum_reached(self.configurations.in_force(), |id| {
            if id == self.id { reads.round } else { leader.peers.get(&id).map_or(0, |p| p.round) }
        });
        if answered >= reads.awaited_round {
            self.effects.reads.append(&mut reads.waiting);
            reads.follower_requests.confirm(self.commit_index);
            // Do not prefer a follower that answers heartbeats quickly but has a slow disk.
            let (awaited_round, commit) = (reads.awaited_round, self.commit_index);
            self.choose_preferred_quorum(|peer| {
                peer.round >= awaited_round && peer.match_index >= commit
            });
        }
    }
}
