//! Leader priority: leadership moves to a caught-up, stable node of higher priority.
//!
//! Priority never affects a vote, so it cannot affect safety. A leader transfers leadership (thesis
//! §3.10), and a node that has just started lets a preferred peer campaign first.
//!
//! A node reports priority zero while it is too slow to lead (`slowness.rs`).
//!
//! A starting node prefers a more recent log to any priority. It may run on an old copy of its data
//! directory, and that log may then hold the only copy of acknowledged writes.

use raftkv_raft::{Message, ProgressState, Raft, Role};
use raftkv_storage::types::{EntryId, Index, NodeId};
use raftkv_types::small_map::SmallMap;

use super::topology::Topology;
use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::Report;

/// A successor must keep up for this many election timeouts in a row.
const STABLE_TIMEOUTS: u32 = 5;
/// Each failed transfer pauses writes, so it doubles that wait, up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// A starting node waits this many election timeouts for a preferred peer to win.
const DEFERRAL_TIMEOUTS: u32 = 5;
/// A restarted node waits this many election timeouts for the first report of every peer.
const REPORTS_TIMEOUTS: u32 = 4;

/// The search for a preferred leader.
#[derive(Debug, Default)]
pub(super) struct Priority {
    /// Ticks spent waiting for a preferred peer to win; the maximum once a leader was seen.
    deferred_ticks: u32,
    /// Ticks since the start; the maximum once a leader was seen.
    leaderless_ticks: u32,
    /// The peers of higher priority that are healthy, while this node leads.
    candidates: SmallMap<NodeId, Candidate>,
    /// Transfers begun since this node was elected.
    attempts: u32,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    stable_ticks: u32,
    /// The index that it must reach within the current election timeout.
    target: Index,
}

/// Returns the reachable voters that are fit to lead.
fn fit<'a>(raft: &Raft, peers: &'a Peers) -> impl Iterator<Item = (NodeId, &'a Report)> {
    let reachable = peers.voters(raft).filter(|(_, peer)| peer.is_reachable());
    reachable.map(|(id, peer)| (id, peer.report())).filter(|(_, report)| report.can_lead)
}

/// Returns the fit peers that have a higher priority than this node.
fn preferred(raft: &Raft, peers: &Peers) -> impl Iterator<Item = NodeId> {
    let own = peers.own().unwrap_or_default().priority;
    fit(raft, peers).filter(move |(_, report)| report.settings.priority > own).map(|(id, _)| id)
}

impl Priority {
    /// Returns the last entry of the peer that this starting node wants to win the election.
    fn defers_to(&self, raft: &Raft, peers: &Peers) -> Option<EntryId> {
        if self.deferred_ticks >= DEFERRAL_TIMEOUTS * raft.options().election_ticks.start {
            return None;
        }
        let best =
            fit(raft, peers).map(|(_, report)| (report.last, report.settings.priority)).max()?;
        (best > (raft.last(), peers.own()?.priority)).then_some(best.0)
    }

    /// Returns whether a peer that is still starting may have a more recent log.
    fn awaits_reports(&self, raft: &Raft, peers: &Peers) -> bool {
        self.leaderless_ticks < REPORTS_TIMEOUTS * raft.options().election_ticks.start
            && peers.own().is_some()
            && raft.last().index > 0
            && peers.voters(raft).count() + 1 < raft.configuration().voters.len()
    }

    pub(super) fn tick(&mut self, topology: Topology<'_>) {
        let Topology { raft, peers, .. } = topology;
        self.leaderless_ticks = self.leaderless_ticks.saturating_add(1);
        if raft.leader().is_some() {
            (self.deferred_ticks, self.leaderless_ticks) = (u32::MAX, u32::MAX);
        } else if self.defers_to(raft, peers).is_some() {
            self.deferred_ticks += 1;
        }
        if raft.role() != Role::Leader {
            self.attempts = 0;
        }
        let advance = |id| {
            let peer = raft.peer(id)?;
            if !peer.active || peer.state != ProgressState::Replicate {
                return None;
            }
            // Fitness would move leadership back from a node that fewer voters can reach.
            if !topology.is_viable(id) || topology.served_by(id) < topology.served_by(raft.id()) {
                return None;
            }
            let new = Candidate { stable_ticks: 0, target: raft.committed() };
            let mut candidate = self.candidates.get(&id).copied().unwrap_or(new);
            candidate.stable_ticks = candidate.stable_ticks.saturating_add(1);
            if candidate.stable_ticks.is_multiple_of(raft.options().election_ticks.start)
                && peer.match_index < std::mem::replace(&mut candidate.target, new.target)
            {
                return None;
            }
            Some((id, candidate))
        };
        self.candidates = preferred(raft, peers).filter_map(advance).collect();
    }

    pub(super) fn has_candidates(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// Returns the stable candidates if there are any, and then counts a transfer attempt.
    pub(super) fn take_successors(&mut self, raft: &Raft) -> Option<Vec<NodeId>> {
        let timeouts = STABLE_TIMEOUTS << self.attempts.min(BACKOFF_DOUBLINGS_MAX);
        let ticks = timeouts.saturating_mul(raft.options().election_ticks.start);
        let stable = self.candidates.iter().filter(|(_, peer)| peer.stable_ticks >= ticks);
        let successors = Vec::from_iter(stable.map(|(id, _)| *id));
        if successors.is_empty() {
            return None;
        }
        self.candidates.clear();
        self.attempts = self.attempts.saturating_add(1);
        Some(successors)
    }

    /// Returns whether a message is a pre-vote that this starting node would grant, but ignores
    /// because a peer has a more recent log than the sender.
    pub(super) fn defers_pre_vote(&self, message: &Message, raft: &Raft, peers: &Peers) -> bool {
        let Message::RequestVote { pre: true, last, .. } = *message else { return false };
        let best = self.defers_to(raft, peers);
        // An empty or recovering node grants none, and needs them to learn of the cluster.
        let may_grant = raft.last().index > 0 && !raft.is_recovering();
        may_grant && best.is_some_and(|best| (raft.last()..best).contains(&last))
    }

    /// Returns whether this starting node should let a peer campaign first.
    pub(super) fn defers_campaign(&self, raft: &Raft, peers: &Peers) -> bool {
        matches!(raft.role(), Role::Follower | Role::PreCandidate)
            && (self.defers_to(raft, peers).is_some() || self.awaits_reports(raft, peers))
    }
}
