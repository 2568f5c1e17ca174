//! Topology: which voters can sync, and which can connect to each other, from the node reports.

use raftkv_raft::Raft;
use raftkv_storage::types::NodeId;

use crate::state_machine::peers::report::{DiskState, Report};
use crate::state_machine::peers::{Peer, Peers};

/// The voters' disks and connections, as this node knows them.
#[derive(Clone, Copy)]
pub(super) struct Topology<'a> {
    pub(super) raft: &'a Raft,
    pub(super) peers: &'a Peers,
    /// This node's disk.
    pub(super) disk: DiskState,
}

impl Topology<'_> {
    pub(super) fn report(&self, id: NodeId) -> Option<&Report> {
        Some(self.peers.get(id)?.report())
    }

    pub(super) fn can_sync(&self, id: NodeId) -> bool {
        let reported = || self.report(id).map_or(DiskState::Healthy, |report| report.disk);
        (if id == self.raft.id() { self.disk } else { reported() }) == DiskState::Healthy
    }

    /// Returns whether a node answers this leader's heartbeats, or is the leader.
    pub(super) fn is_active(&self, id: NodeId) -> bool {
        id == self.raft.id() || self.raft.peer(id).is_some_and(|peer| peer.active)
    }

    /// Returns whether `from` can connect to `to`. A node without a report is assumed to
    /// reach the nodes that this leader reaches.
    pub(super) fn dials(&self, from: NodeId, to: NodeId) -> bool {
        let reported = self.report(from).map(|report| &report.reachable);
        from == to || reported.map_or_else(|| self.is_active(to), |peers| peers.contains(&to))
    }

    /// Returns whether a voter could use `leader` for its clients.
    pub(super) fn is_served_by(&self, leader: NodeId, voter: NodeId) -> bool {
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
}
