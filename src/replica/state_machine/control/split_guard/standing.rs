//! The state of the split guard that nodes store and exchange.

use std::collections::BTreeSet;

use raftkv_storage::members::Addresses;
use raftkv_storage::types::{ClusterId, EntryId, NodeId};

/// The first snapshot of a restored or recovered cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub cluster: ClusterId,
    /// The only voter in that snapshot.
    pub voter: NodeId,
    /// The snapshot's last entry.
    pub last: EntryId,
    /// A hash of the snapshot's payload. All restores of one backup have the same.
    pub payload_hash: u128,
}

/// The part of the guard's state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restoration {
    /// Whether the cluster has yet to include a majority of the named nodes.
    pub is_unconfirmed: bool,
    /// Absent if the node did not start from that snapshot, or has served without its peers.
    pub origin: Option<Origin>,
    /// Whether another cluster has fenced this one.
    pub is_superseded: bool,
}

/// The guard's part of a node report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Whether the node has a quorum, and is not waiting for its named peers.
    pub is_serving: bool,
    /// The named peers that its restored cluster would admit.
    pub awaited: BTreeSet<NodeId>,
    pub origin: Option<Origin>,
    /// The restored cluster that an empty node has chosen.
    pub chosen: Option<ClusterId>,
    /// The clusters that must not serve. A superseded node lists its own.
    pub fenced: BTreeSet<ClusterId>,
}

/// A named peer's answer to a poll, whatever its cluster.
#[derive(Clone, Debug)]
pub struct Sighting {
    pub cluster: Option<ClusterId>,
    pub members: BTreeSet<NodeId>,
    pub addresses: Addresses,
    /// Absent if the peer runs a release without the guard.
    pub standing: Option<Standing>,
}

impl Sighting {
    pub(super) fn awaits(&self, id: NodeId) -> bool {
        self.standing.as_ref().is_some_and(|standing| standing.awaited.contains(&id))
    }

    /// Returns whether the peer takes `id` for a present or future member.
    pub(super) fn names(&self, id: NodeId) -> bool {
        self.standing.is_none() || self.awaits(id) || self.members.contains(&id)
    }

    pub(super) fn origin(&self) -> Option<Origin> {
        self.standing.as_ref()?.origin.filter(|origin| Some(origin.cluster) == self.cluster)
    }

    /// Returns whether the peer's cluster serves. That of an older release is assumed to if it has
    /// a majority without the nodes in `ours`.
    pub(super) fn is_serving(&self, ours: &BTreeSet<NodeId>) -> bool {
        let has_majority = || self.members.difference(ours).count() * 2 > self.members.len();
        self.standing.as_ref().map_or_else(has_majority, |standing| standing.is_serving)
    }
}
