//! Decides when a learner has caught up (thesis §4.2.1).
//!
//! Replication to a learner is divided into rounds. A round ends when the learner has every entry
//! that was committed when the round began. The learner is caught up once all rounds during one
//! election timeout were shorter than that timeout. Lag is thus measured in time, not in entries.

use raftkv_raft::{ProgressState, Raft};
use raftkv_storage::types::{Index, NodeId};
use raftkv_types::small_map::SmallMap;

/// The current round of each learner that the leader is replicating to.
#[derive(Debug, Default)]
pub(super) struct CatchUp(SmallMap<NodeId, Round>);

#[derive(Clone, Copy, Debug)]
struct Round {
    target: Index,
    ticks: u32,
    /// The total length of the short rounds directly before this one.
    stable_ticks: u32,
}

impl CatchUp {
    pub(super) fn tick(&mut self, raft: &Raft) {
        let advance = |id: &NodeId| {
            let peer = raft.peer(*id).filter(|peer| peer.state == ProgressState::Replicate)?;
            let first = Round { target: raft.committed(), ticks: 0, stable_ticks: 0 };
            let mut round = self.0.get(id).copied().unwrap_or(first);
            round.ticks += 1;
            if peer.match_index >= round.target {
                let stable_ticks = round.stable_ticks.saturating_add(round.ticks);
                round = Round { stable_ticks, ..first };
            }
            let keeps_up = peer.active && round.ticks < raft.options().election_ticks.start;
            keeps_up.then_some((*id, round))
        };
        self.0 = raft.configuration().learners.iter().filter_map(advance).collect();
    }

    pub(super) fn is_caught_up(&self, id: NodeId, raft: &Raft) -> bool {
        let timeout_ticks = raft.options().election_ticks.start;
        self.0.get(&id).is_some_and(|round| round.stable_ticks >= timeout_ticks)
    }
}
