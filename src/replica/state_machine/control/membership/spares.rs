//! Spares: learners that take the place of a voter which has been dead for their stated time.
//!
//! A voter is dead while the leader gets neither Raft responses nor reports from it. Time is
//! counted in this leader's ticks, so an election or a pause only delays a replacement. A wrong
//! verdict is safe: the replacement is an ordinary change by joint consensus.

use raftkv_raft::{Change, Raft};
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;

use super::plan::{MemberStep, Planner};
use crate::state_machine::peers::{Peer, Peers};

/// For how many microseconds each dead voter has been so.
#[derive(Debug, Default)]
pub(super) struct DeadVoters(SmallMap<NodeId, u64>);

impl DeadVoters {
    pub(super) fn tick(&mut self, raft: &Raft, peers: &Peers) {
        let is_dead = |id: &&NodeId| {
            raft.peer(**id).is_some_and(|progress| !progress.active)
                && !peers.get(**id).is_some_and(Peer::is_reachable)
        };
        let count = |id: &NodeId| (*id, self.0.get(id).unwrap_or(&0) + raft.options().tick_us);
        self.0 = raft.configuration().voters.iter().filter(is_dead).map(count).collect();
    }

    /// Returns the change that replaces the longest dead voter, if a spare is due and ready.
    pub(super) fn replacement(&self, planner: &Planner<'_>) -> Option<[Change; 2]> {
        let (&dead, dead_us) = self.0.iter().max_by_key(|(_, dead_us)| **dead_us)?;
        let is_due = |id: &NodeId| {
            let report = planner.peers.get(*id).map(Peer::report);
            report.is_some_and(|it| (1..=dead_us / 1_000).contains(&it.settings.replace_after_ms))
        };
        let is_ready = |id: &NodeId| matches!(planner.promote(*id), Ok(MemberStep::Append(..)));
        let learners = planner.raft.configuration().learners.iter().copied();
        let spare = learners.filter(|id| is_due(id) && !planner.is_standby(*id)).find(is_ready)?;
        // The voters have a live quorum with the spare, and so also without the dead one.
        let is_voter = planner.raft.configuration().voters.contains(&dead);
        is_voter.then_some([Change::Promote(spare), Change::Remove(dead)])
    }
}
