//! Keeps key versions rising when a cluster serves again after another timeline has (rule 10).

use raftkv_storage::timeline::{REVISION_MAX, VERSION_FLOOR_STEP};
use raftkv_storage::types::Index;

use super::guard::Guard;
use super::peer::{Peer, State};
use super::record::{View, overlap};

/// The highest revision that a node knows any timeline of its deployment to have served.
///
/// The node stores its floor, keeps it when it changes its cluster, and reports it in its polls and
/// answers. A leader whose own revision is lower raises its cluster's versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VersionFloor {
    /// The first field, so that it decides the order.
    known: Index,
    /// The highest revision that this node has served itself. Other clusters take only this one.
    /// Otherwise two clusters that poll one stopped node would raise each other without end.
    served: Index,
}

impl VersionFloor {
    /// Returns the floor of a node that has only heard of a revision.
    pub fn new(revision: Index) -> Self {
        Self::from_revisions(&[revision])
    }

    /// The inverse of [`VersionFloor::revisions`]. A missing or impossible revision counts as zero.
    pub fn from_revisions(revisions: &[Index]) -> Self {
        let [known, served] = [0, 1].map(|at| revisions.get(at).copied().map_or(0, round_down));
        Self { known: known.max(served), served }
    }

    /// Returns the highest revision that the node knows of, and the highest that it has served.
    pub fn revisions(self) -> [Index; 2] {
        [self.known, self.served]
    }

    /// Adds a floor from this node's own disk or archive.
    pub(crate) fn merge(&mut self, other: Self) {
        *self = Self { known: self.known.max(other.known), served: self.served.max(other.served) };
    }

    /// Takes the floor of a peer. The guard must have handled that peer's poll or answer.
    pub fn hear(&mut self, floor: Self, peer: &Peer, guard: &Guard) {
        let (Some(ours), Some(theirs)) = (&guard.timeline, &peer.standing.timeline) else { return };
        if guard.is_ours(peer) {
            // A witness hears a serving replacement, whose versions must stay the higher ones.
            if peer.standing.state != (State::Replaced { is_witness: true }) {
                self.known = self.known.max(floor.known);
            }
        } else if overlap(ours.shard, theirs.shard) && ours.shares_ancestry(theirs) {
            self.known = self.known.max(floor.served);
        }
    }

    /// Takes this cluster's applied revision. Returns the floor if a leader must raise the versions
    /// above it. A cluster that takes no writes waits, or it would overtake the one that does.
    pub fn step(&mut self, revision: Index, guard: &Guard, view: &View<'_>) -> Option<Index> {
        assert!(self.served <= self.known, "a node knows the revisions that it has served");
        let own = Self::from_revisions(&[revision; 2]);
        if own == *self || !may_take_writes(guard, view) {
            return None;
        }
        if guard.is_serving() {
            self.merge(own);
        }
        (self.known > revision).then_some(self.known)
    }
}

/// Rounds a revision down, so that the stored floor rarely changes.
fn round_down(revision: Index) -> Index {
    if revision <= REVISION_MAX { revision - revision % VERSION_FLOOR_STEP } else { 0 }
}

fn may_take_writes(guard: &Guard, view: &View<'_>) -> bool {
    !guard.is_suspended(view)
        && !guard.ownership.is_lost
        && guard.ownership.pause.is_none()
        && view.claim.is_none_or(|claim| claim.owner == view.configuration.cluster)
        && view.reshard.is_none_or(|record| record.phase.serves())
}
