//! Leader fitness: a leader that cannot do its job gives way to a voter that can.
//!
//! Check-quorum only proves that heartbeats are answered. A leader also needs a disk that takes
//! writes, a majority whose disks do, and followers that can connect to it to forward requests.
//! The node reports say who has such a disk and who reaches whom.
//!
//! An unfit leader transfers leadership (thesis §3.10), and steps down if that fails. It does so
//! only for a successor that has a working majority: without one, it can at least serve reads.

use raftkv_raft::{Raft, Role, Unfitness};
use raftkv_storage::types::NodeId;

use crate::state_machine::peers::report::{DiskState, Report};
use crate::state_machine::peers::{Peer, Peers};

/// Reports of other nodes are acted on once they have lasted for this many election timeouts.
const CONFIRM_TIMEOUTS: u32 = 2;
/// The same while a majority is served. It outlasts a poll that began before a partition healed.
const MINORITY_TIMEOUTS: u32 = 8;
/// Each failed transfer pauses writes, so it doubles that wait, up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// A leader that has stepped down lets the others campaign for this many election timeouts.
const ABSTAIN_TIMEOUTS: u32 = 5;

/// The voters' disks and connections, as this node knows them.
#[derive(Clone, Copy)]
pub(super) struct Topology<'a> {
    pub(super) raft: &'a Raft,
    pub(super) peers: &'a Peers,
    /// This node's disk.
    pub(super) disk: DiskState,
}

impl Topology<'_> {
    fn report(&self, id: NodeId) -> Option<&Report> {
        self.peers.get(id)?.report()
    }

    fn can_sync(&self, id: NodeId) -> bool {
        let reported = || self.report(id).map_or(DiskState::Healthy, |report| report.disk);
        (if id == self.raft.id() { self.disk } else { reported() }) == DiskState::Healthy
    }

    /// Returns whether a node answers this leader's heartbeats, or is the leader.
    fn is_active(&self, id: NodeId) -> bool {
        id == self.raft.id() || self.raft.peer(id).is_some_and(|peer| peer.active)
    }

    /// Returns whether `from` can connect to `to`. A release that does not report this is assumed
    /// to reach the nodes that this leader reaches.
    fn dials(&self, from: NodeId, to: NodeId) -> bool {
        let reported = self.report(from).and_then(|report| report.reachable.as_ref());
        from == to || reported.map_or_else(|| self.is_active(to), |peers| peers.contains(&to))
    }

    /// Returns whether a voter could use `leader` for its clients.
    fn is_served_by(&self, leader: NodeId, voter: NodeId) -> bool {
        self.is_active(voter) && self.dials(leader, voter) && self.dials(voter, leader)
    }

    /// Returns the number of voters that could use `leader` for their clients.
    pub(super) fn served_by(&self, leader: NodeId) -> usize {
        let voters = self.raft.configuration().voters.iter();
        voters.filter(|voter| self.is_served_by(leader, **voter)).count()
    }

    /// Returns whether a follower could be elected, and could then commit.
    pub(super) fn is_viable(&self, id: NodeId) -> bool {
        let votes = |voter| self.report(voter).is_none_or(|report| !report.is_recovering);
        self.is_active(id)
            && self.peers.get(id).is_some_and(Peer::is_reachable)
            && self.can_sync(id)
            && self.report(id).is_none_or(|report| report.can_lead)
            && self.raft.is_quorum(|it| self.dials(id, it) && self.can_sync(it) && votes(it))
    }

    /// Returns why this leader is unfit, if it is.
    fn unfitness(&self) -> Option<Unfitness> {
        let own = self.raft.id();
        let is_cut_off = |voter: &NodeId| self.is_active(*voter) && !self.dials(*voter, own);
        match self.disk {
            DiskState::Full => Some(Unfitness::DiskFull),
            DiskState::Hung => Some(Unfitness::DiskHung),
            DiskState::Overloaded => Some(Unfitness::DiskOverloaded),
            _ if !self.raft.is_quorum(|id| self.is_active(id) && self.can_sync(id)) => {
                Some(Unfitness::NoDurableQuorum)
            }
            _ => {
                let voters = &self.raft.configuration().voters;
                voters.iter().copied().find(is_cut_off).map(Unfitness::UnreachableFrom)
            }
        }
    }

    /// Returns why this leader should give way, and to which voters.
    fn diagnose(&self) -> Option<(Unfitness, Vec<NodeId>)> {
        let (reason, own) = (self.unfitness()?, self.raft.id());
        let voters = self.raft.configuration().voters.iter().copied();
        let mut successors: Vec<_> =
            voters.filter(|id| *id != own && self.is_viable(*id)).collect();
        let best = successors.iter().map(|id| self.served_by(*id)).max()?;
        successors.retain(|id| self.served_by(*id) == best);
        // Each transfer for this reason serves more voters, so leadership cannot go in a circle.
        let is_futile =
            matches!(reason, Unfitness::UnreachableFrom(_)) && best <= self.served_by(own);
        (!is_futile).then_some((reason, successors))
    }

    /// Returns whether this node leads, is unfit, and has a successor.
    pub(super) fn should_yield(&self) -> bool {
        self.raft.role() == Role::Leader && self.diagnose().is_some()
    }
}

/// The progress of an unfit leader in giving way.
#[derive(Debug, Default)]
pub(super) struct Fitness {
    /// Ticks for which this leader has been unfit, with a successor, since its last attempt.
    unfit_ticks: u32,
    /// Transfers begun since it became unfit.
    attempts: u32,
    /// Ticks until this node campaigns again.
    abstain_ticks: u32,
}

impl Fitness {
    /// Returns whether this node has just stepped down, and leaves the election to the others.
    pub(super) fn abstains(&self) -> bool {
        self.abstain_ticks > 0
    }

    /// Begins a transfer or steps down, if this node is an unfit leader.
    pub(super) fn tick(&mut self, raft: &mut Raft, peers: &Peers, disk: DiskState) {
        self.abstain_ticks = self.abstain_ticks.saturating_sub(1);
        let topology = Topology { raft, peers, disk };
        let diagnosis = (raft.role() == Role::Leader).then(|| topology.diagnose()).flatten();
        let Some((reason, successors)) = diagnosis else {
            (self.unfit_ticks, self.attempts) = (0, 0);
            return;
        };
        if raft.is_transferring() {
            return;
        }
        let own = raft.id();
        let (timeouts, is_urgent) = match reason {
            Unfitness::UnreachableFrom(_)
                if raft.is_quorum(|id| topology.is_served_by(own, id)) =>
            {
                (MINORITY_TIMEOUTS << self.attempts.min(BACKOFF_DOUBLINGS_MAX), false)
            }
            _ if disk != DiskState::Healthy || self.attempts > 0 => (0, true),
            _ => (CONFIRM_TIMEOUTS, true),
        };
        let timeout_ticks = raft.options().election_ticks.start;
        self.unfit_ticks = self.unfit_ticks.saturating_add(1);
        if self.unfit_ticks < timeouts.saturating_mul(timeout_ticks) {
            return;
        }
        // Unlike an election, a transfer needs the whole log committed within a timeout.
        if is_urgent && self.attempts > 0 {
            raft.note_unfit(reason, None);
            raft.step_down();
            self.abstain_ticks = ABSTAIN_TIMEOUTS.saturating_mul(timeout_ticks);
        } else if let Some(to) = raft.transfer_leadership_among(|id| successors.contains(&id)) {
            raft.note_unfit(reason, Some(to));
        }
        (self.unfit_ticks, self.attempts) = (0, self.attempts.saturating_add(1));
    }
}
