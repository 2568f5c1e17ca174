//! Leader priority: leadership moves to a caught-up, stable node of higher priority.
//!
//! Priority never affects a vote, so it cannot affect safety. A leader transfers leadership (thesis
//! §3.10), and a node that has just started lets a preferred peer campaign first.

use std::collections::BTreeMap;

use raftkv_storage::types::{Index, NodeId};

use super::Replica;
use super::peers::Peers;
use crate::raft::{ProgressState, Raft, Role};

/// A successor must keep up for this many election timeouts in a row.
const STABLE_TIMEOUTS: u32 = 5;
/// Each failed transfer pauses writes, so it doubles that wait, up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// A starting node waits this many election timeouts for a preferred peer to win.
const DEFERRAL_TIMEOUTS: u32 = 3;

/// The search for a preferred leader.
#[derive(Debug, Default)]
pub(super) struct Priority {
    /// Ticks since the start; the maximum once a leader was seen.
    leaderless_ticks: u32,
    /// The peers of higher priority that are healthy, while this node leads.
    candidates: BTreeMap<NodeId, Candidate>,
    /// Transfers begun since this node was elected.
    attempts: u32,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    priority: u32,
    stable_ticks: u32,
    /// The index that it must reach within the current election timeout.
    target: Index,
}

/// Returns the reachable peers that are fit to lead and have a higher priority than this node.
fn preferred(peers: &Peers) -> impl Iterator<Item = (NodeId, u32)> {
    let own = peers.own.unwrap_or_default().priority;
    peers.iter().filter_map(move |(id, peer)| {
        let report = peer.report.as_ref().filter(|report| peer.is_reachable && report.can_lead)?;
        (report.settings.priority > own).then_some((id, report.settings.priority))
    })
}

impl Priority {
    pub(super) fn tick(&mut self, raft: &Raft, peers: &Peers) {
        self.leaderless_ticks =
            raft.leader().map_or(self.leaderless_ticks.saturating_add(1), |_| u32::MAX);
        if raft.role() != Role::Leader {
            self.attempts = 0;
        }
        let advance = |(id, priority)| {
            let peer = raft.peer(id)?;
            if !peer.active || peer.state != ProgressState::Replicate {
                return None;
            }
            let new = Candidate { priority, stable_ticks: 0, target: raft.committed() };
            let mut candidate = self.candidates.get(&id).copied().unwrap_or(new);
            candidate.stable_ticks = candidate.stable_ticks.saturating_add(1);
            if candidate.stable_ticks.is_multiple_of(raft.options().election_ticks.start)
                && peer.match_index < std::mem::replace(&mut candidate.target, new.target)
            {
                return None;
            }
            Some((id, candidate))
        };
        self.candidates = preferred(peers).filter_map(advance).collect();
    }
}

impl Replica {
    /// Begins a leadership transfer if a node of higher priority is ready for it, and returns that
    /// node. To be called after a tick. Writes are refused until the transfer ends, so the caller
    /// should hold them back.
    pub fn transfer_to_preferred(&mut self) -> Option<NodeId> {
        let priority = &mut self.priority;
        let timeouts = STABLE_TIMEOUTS << priority.attempts.min(BACKOFF_DOUBLINGS_MAX);
        let ticks = timeouts.saturating_mul(self.raft.options().election_ticks.start);
        let stable = priority.candidates.iter().filter(|(_, peer)| peer.stable_ticks >= ticks);
        let (&successor, _) = stable.max_by_key(|(_, peer)| peer.priority)?;
        priority.candidates.clear();
        priority.attempts = priority.attempts.saturating_add(1);
        self.raft.transfer_leadership_among(|id| id == successor)
    }

    /// Begins a leadership transfer because this node is about to stop. Returns the successor, if
    /// there is one.
    pub fn transfer_leadership(&mut self) -> Option<NodeId> {
        let report = |id| self.peers.get(id)?.report.as_ref();
        let is_fit = |id| report(id).is_none_or(|report| report.can_lead);
        // A report may be out of date, and any successor is better than an election timeout.
        self.raft.transfer_leadership_among(is_fit).or_else(|| self.raft.transfer_leadership())
    }

    /// Returns whether this replica could serve at once if it were elected.
    pub(super) fn can_lead(&self) -> bool {
        let is_replaying = self.backlog.len() > self.limits.entries_on_loop();
        self.diverged_at().is_none() && !self.raft.is_recovering() && !is_replaying
    }

    /// Tells the core whether it may campaign.
    pub(super) fn update_candidacy(&mut self) {
        let deferral_ticks = DEFERRAL_TIMEOUTS * self.raft.options().election_ticks.start;
        let defers = self.priority.leaderless_ticks < deferral_ticks
            && self.raft.role() == Role::Follower
            && preferred(&self.peers).next().is_some();
        self.raft.set_may_campaign(self.diverged_at().is_none() && !defers);
    }
}
