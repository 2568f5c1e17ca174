//! Idle servers: tells the caller for how many ticks it may sleep.

use crate::replication::progress::{Progress, ProgressState};
use crate::{Raft, RoleState};

impl Raft {
    /// Returns whether this server follows a leader, or leads only voters that all keep up.
    pub fn is_settled(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else {
            return self.leader().is_some() && !self.is_recovering() && self.fence.is_none();
        };
        let keeps_up = |peer: &Progress| {
            peer.state() == ProgressState::Replicate && peer.is_recently_active(&self.options)
        };
        leader.transfer.is_none()
            && self.configuration().learners.is_empty()
            && leader.peers.values().all(keeps_up)
    }

    /// Slows a leader's heartbeats to four per election timeout, for a healthy and idle cluster.
    pub fn set_quiet(&mut self, is_quiet: bool) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.is_quiet = is_quiet;
        }
    }

    /// Returns how many ticks a settled server's caller may sleep, and then deliver at once. If a
    /// message arrives sooner, the caller must deliver the elapsed ticks first.
    pub fn idle_ticks(&self) -> u32 {
        let RoleState::Leader(leader) = &self.role else {
            // Sleep half the time left, so that a paused process still hears its leader in time.
            let left = self.options.election_ticks.start.saturating_sub(self.election_elapsed);
            return (left / 2).max(1);
        };
        let last = self.log.last().index;
        let is_idle = !leader.reads.is_round_in_flight()
            && leader.peers.values().all(|peer| peer.match_index == last);
        let left = leader.heartbeat_ticks(&self.options).saturating_sub(leader.heartbeat_elapsed);
        if is_idle { left.max(1) } else { 1 }
    }
}
