//! The state of an empty node: what the polls of other nodes have told it about its deployment,
//! and so which cluster it joins, and whether it may found one (rule 5).

use raftkv_storage::members::Incarnation;
use raftkv_storage::types::{ClusterId, NodeId};

use super::guard::Start;
use super::peer::{Standing, State};

/// How long the `--join` nodes have to accept a node that a serving cluster lists.
pub(super) const SEEDS_TIMEOUT_MS: u64 = 6_000;
const CALLERS_MAX: usize = 64;

#[derive(Clone, Debug, Default, Hash)]
pub struct Heard {
    /// The clusters whose polls list this node, with its incarnation there.
    pub(super) callers: Vec<(ClusterId, Incarnation)>,
    /// Whether a superseded cluster lists this node. It is never joined.
    pub(super) has_fenced_caller: bool,
    /// Whether a node that reports no state lists this node. Its cluster may have been superseded.
    pub(super) has_unknown_caller: bool,
    /// The newest caller that serves, with the time of its request if it is a replacement.
    pub(super) serving: Option<(Option<u64>, ClusterId)>,
    /// Whether a cluster has called this node as a member of the timeline that it has replaced.
    pub(super) has_seat: bool,
    /// Whether a restored or recovered cluster waits for this node.
    pub(super) is_awaited: bool,
}

impl Heard {
    /// Takes a poll of node `id`. `listing` is set if the caller's cluster has changed its members
    /// and lists the node. Returns whether the node belongs to the caller's deployment.
    pub fn hear(
        &mut self,
        id: NodeId,
        start: &Start,
        caller: &Standing,
        listing: Option<(ClusterId, Incarnation)>,
    ) -> bool {
        self.is_awaited |= caller.awaited.contains(&id);
        let Some(listing) = listing else {
            let has_seat = caller.seats_of(id, start.site, start.shard).next().is_some();
            self.has_seat |= has_seat;
            return has_seat;
        };
        if caller.state == State::Unknown {
            self.has_unknown_caller = true;
            return false;
        }
        // An empty node cannot tell whether a promotion was given up.
        if caller.state.is_replaced() || caller.invitation.is_some() {
            self.has_fenced_caller = true;
            return false;
        }
        if let Some(theirs) = caller.timeline.as_ref().filter(|_| caller.is_serving) {
            let requested_ms = theirs.replaces.first().map(|_| theirs.requested_ms);
            self.serving = self.serving.max(Some((requested_ms, listing.0)));
        }
        if !self.callers.contains(&listing) && self.callers.len() < CALLERS_MAX {
            self.callers.push(listing);
        }
        self.callers.contains(&listing)
    }

    /// Returns whether a poll of `cluster` has listed this node.
    pub fn has_caller(&self, cluster: ClusterId) -> bool {
        self.clusters().any(|it| it == cluster)
    }

    /// Returns the clusters that this node may join, the best first.
    pub(super) fn clusters(&self) -> impl Iterator<Item = ClusterId> {
        self.serving.map(|it| it.1).into_iter().chain(self.callers.iter().map(|it| it.0))
    }

    /// Returns the cluster to join although `--join` names other nodes, which may be lost for good.
    pub(super) fn outranking_seeds(&self, listened_ms: u64) -> Option<ClusterId> {
        let (requested_ms, cluster) = self.serving?;
        (requested_ms.is_some() || listened_ms >= SEEDS_TIMEOUT_MS).then_some(cluster)
    }

    /// Returns the reason, if any, why this node must not found a cluster.
    pub(crate) fn hold(&self) -> Option<&'static str> {
        if self.has_seat {
            return Some(
                "this node belonged to a cluster that a running one has replaced; start it with \
                 --join, or after a promotion run 'raftkv cluster rejoin-site'; for a new \
                 deployment, choose another --node-id",
            );
        }
        if self.has_unknown_caller {
            return Some(
                "a cluster whose release is too old to run beside this one lists this node; stop \
                 all nodes of that cluster, and upgrade them",
            );
        }
        self.has_fenced_caller.then_some(
            "a cluster that has been replaced lists this node; start the node with the flags of \
             the new cluster",
        )
    }
}
