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
pub struct VersionFloor(Index);

impl VersionFloor {
    /// Rounds a revision down, so that the stored floor rarely changes. Ignores an impossible one.
    pub fn new(revision: Index) -> Self {
        Self(if revision <= REVISION_MAX { revision - revision % VERSION_FLOOR_STEP } else { 0 })
    }

    pub fn get(self) -> Index {
        self.0
    }

    /// Takes the floor of a peer. The guard must have handled that peer's poll or answer.
    pub fn hear(&mut self, floor: Self, peer: &Peer, guard: &Guard, view: &View<'_>) {
        if floor > *self && accepts_floor_of(peer, guard, view) {
            *self = floor;
        }
    }

    /// Takes this cluster's applied revision. Returns the floor if a leader must raise the versions
    /// above it. A cluster that takes no writes waits, or it would overtake the one that does.
    pub fn step(&mut self, revision: Index, guard: &Guard, view: &View<'_>) -> Option<Index> {
        let own = Self::new(revision);
        if own == *self || !may_take_writes(guard, view) {
            return None;
        }
        if guard.is_serving() {
            *self = own.max(*self);
        }
        (self.0 > revision).then_some(self.0)
    }
}

fn accepts_floor_of(peer: &Peer, guard: &Guard, view: &View<'_>) -> bool {
    let (Some(ours), Some(theirs)) = (&guard.timeline, &peer.standing.timeline) else {
        return false;
    };
    if guard.is_ours(peer) {
        // A witness hears a serving replacement, whose versions must stay the higher ones.
        return peer.standing.state != State::Replaced { is_witness: true };
    }
    // All targets of a resharding poll its stopped source. If the source passed on their floors,
    // the targets would raise each other's versions without end.
    let serves = guard.is_serving() && may_take_writes(guard, view);
    let has_our_keys =
        if serves { overlap(ours.shard, theirs.shard) } else { ours.shard == theirs.shard };
    has_our_keys && ours.shares_ancestry(theirs)
}

fn may_take_writes(guard: &Guard, view: &View<'_>) -> bool {
    !guard.is_suspended(view)
        && !guard.ownership.is_lost
        && guard.ownership.pause.is_none()
        && view.claim.is_none_or(|claim| claim.owner == view.configuration.cluster)
        && view.reshard.is_none_or(|record| record.phase.serves())
}
