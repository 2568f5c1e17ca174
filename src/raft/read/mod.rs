//! ReadIndex (thesis §6.4): linearizable reads without a log entry.
//!
//! A leader may have been deposed without knowing it, so it confirms its leadership before a read:
//!
//! 1. [`Raft::read`] queues the read. It waits until the leader has committed an entry of its own
//!    term, because only then is the commit index known to be current (§8).
//! 2. At the end of a turn, all queued reads start one *round*: a heartbeat that carries the round
//!    number. These reads must see all entries committed by then.
//! 3. A response shows that its sender knew no higher term. Once a majority has responded, no newer
//!    leader can have committed anything before the round began.
//! 4. The reads are returned in `Ready::reads`. All entries that they must see are in
//!    `Ready::committed` of this or an earlier turn, so no read index is stored: the caller serves
//!    them after applying those entries.
//!
//! Round numbers only increase, so a delayed or duplicated response cannot confirm a round that
//! began after it was sent. They must increase across terms too: a response's term does not prove
//! that the heartbeat had that term, because followers up to version 0.1.1 echo the round of a
//! stale heartbeat with their current term. So the number in a message includes the term
//! ([`Round`]).
//!
//! Rounds overlap, and a response also confirms all earlier ones, so reads are confirmed in their
//! order of arrival. Follower reads (`follower_read.rs`), leases (`lease.rs`) and the fence after a
//! disk loss (`disk_loss.rs`) share these rounds.
//!
//! A leader that steps down drops its reads. The caller sees the role change and redirects them.

pub(crate) mod follower_read;
pub(crate) mod lease;

use std::collections::VecDeque;

use crate::membership::quorum::quorum_reached;
use crate::message::{Message, ROUNDS_PER_TERM, Round, first_round};
use crate::{EntryId, NodeId, NotLeader, Raft, ReadId, RoleState};

/// The most rounds of a leader, or ReadIndex requests of a follower, that are in flight. Further
/// reads share the next one.
pub(crate) const IN_FLIGHT_MAX: usize = 256;

/// A leader's pending reads and ReadIndex rounds. The caller must bound the number of reads.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Reads {
    /// The last round that was begun.
    pub(crate) round: Round,
    /// The last round that a quorum is known to have answered.
    pub(crate) confirmed_round: Round,
    /// Reads for which no round has begun yet.
    pub(crate) queued: Vec<ReadId>,
    /// Reads with the round that they wait for, oldest first.
    pub(crate) waiting: VecDeque<(Round, ReadId)>,
    /// Whether a follower's request needs a round that has not begun.
    is_round_wanted: bool,
    /// The unanswered rounds that were begun for reads.
    in_flight: VecDeque<Round>,
    /// The newest round at the time of the previous tick.
    round_at_tick: Round,
}

impl Reads {
    pub(crate) fn is_round_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Asks for a new round, and returns its number.
    pub(crate) fn request_round(&mut self) -> Round {
        self.is_round_wanted = true;
        self.round + 1
    }

    /// Returns whether a round that began before the previous tick is still unanswered.
    pub(crate) fn tick(&mut self) -> bool {
        let round_at_tick = std::mem::replace(&mut self.round_at_tick, self.round);
        self.in_flight.front().is_some_and(|oldest| *oldest <= round_at_tick)
    }
}

impl Raft {
    /// Queues a linearizable read. It is returned in [`Ready::reads`](crate::Ready::reads), or in
    /// [`Ready::leased`](crate::Ready::leased) under a lease. It is dropped if the leader steps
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
    pub(crate) fn knows_commit(&self) -> bool {
        self.log.term_at(self.commit_index) == Some(self.term())
    }

    /// Begins one ReadIndex round for all queued reads, once an entry of this term is committed.
    /// The next heartbeat repeats a lost round.
    pub(crate) fn begin_read_round(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let is_wanted = !leader.reads.queued.is_empty() || leader.reads.is_round_wanted;
        if !is_wanted || leader.reads.in_flight.len() >= IN_FLIGHT_MAX || !self.knows_commit() {
            return;
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        let reads = &mut leader.reads;
        reads.round += 1;
        reads.is_round_wanted = false;
        reads.in_flight.push_back(reads.round);
        reads.waiting.extend(reads.queued.drain(..).map(|id| (reads.round, id)));
        leader.heartbeat_due = true;
        // A sole voter is its own majority.
        if self.configuration().voters.len() == 1 {
            self.confirm_reads();
        }
    }

    /// Steps down long before this term's round numbers could run into those of the next term.
    /// That takes two months at 100,000 rounds per second.
    pub(crate) fn check_rounds_left(&mut self) {
        if let RoleState::Leader(leader) = &self.role
            && leader.reads.round >= ROUNDS_PER_TERM / 2
        {
            self.step_down();
        }
    }

    /// Handles a heartbeat. The response acknowledges no entries, so it need not wait for a log
    /// write.
    pub(crate) fn handle_heartbeat(&mut self, from: NodeId, commit: EntryId, round: Round) {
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
    pub(crate) fn handle_heartbeat_response(
        &mut self,
        from: NodeId,
        round: Round,
        last: u64,
        pledge_us: u64,
    ) {
        let round = round.wrapping_sub(first_round(self.term()));
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if round > leader.reads.round {
            return; // This round is of another term, or has not begun.
        }
        progress.silent_ticks = 0;
        progress.round = progress.round.max(round);
        let is_voter = self.configurations.in_force().is_voter(from);
        progress.answered_heartbeat(last, is_voter, &self.options);
        self.handle_lease_grant(from, round, pledge_us);
        self.confirm_reads();
    }

    /// Hands out the reads of the rounds that a quorum has answered.
    pub(crate) fn confirm_reads(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let reads = &mut leader.reads;
        let Some(&oldest) = reads.in_flight.front() else { return };
        let answered = quorum_reached(self.configurations.in_force(), |id| {
            if id == self.id { reads.round } else { leader.peers.get(&id).map_or(0, |p| p.round) }
        });
        if answered < oldest {
            return;
        }
        reads.confirmed_round = answered;
        while reads.in_flight.pop_front_if(|round| *round <= answered).is_some() {}
        while let Some((_, id)) = reads.waiting.pop_front_if(|(round, _)| *round <= answered) {
            self.effects.reads.push(id);
        }
        // Do not prefer a follower that answers heartbeats quickly but has a slow disk.
        let commit = self.commit_index;
        self.choose_preferred_quorum(|peer| peer.round >= answered && peer.match_index >= commit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Configuration, Options, Recovered, Role};

    #[test]
    fn leader_steps_down_before_its_round_numbers_run_out() {
        let id = "n1".parse().unwrap();
        let voters = Configuration::bootstrap([id]);
        let mut raft = Raft::new(id, Options::default(), voters, Recovered::default(), 1);
        raft.tick();
        raft.ready().promises.into_iter().for_each(|vote| raft.step(vote));
        raft.tick();
        let RoleState::Leader(leader) = &mut raft.role else { panic!("a sole voter leads") };
        leader.reads.round = ROUNDS_PER_TERM / 2;
        raft.tick();
        assert_eq!(raft.role(), Role::Follower);
    }
}
