//! The majority that a new timeline needs before it serves (rule 3). A node belongs to one cluster,
//! so of two candidates that need the same nodes, only one gets it.
//!
//! A promotion needs most nodes of its site. A restore or a recovery needs most of the nodes that
//! its `--grpc-peers` names, or of the old voters (see [`Electorate`]), and *gathers* them:
//!
//! - A node with the same first snapshot as a better-ranked cluster *adopts* that cluster: it
//!   restarts with the same data under that cluster's snapshot header. Neither has served a write.
//! - An empty node chooses one of the clusters that await it.
//! - The leader admits both kinds as learners, and promotes them like nodes that have joined.
//!
//! Restored nodes may also have served apart, before their flags named each other. A node pauses
//! while a named peer serves another cluster, and becomes a candidate if it lacks the majority.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::members::{MEMBERS_MAX, MemberRequest};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, NodeId, RESTORE_TERM_GAP};

use super::guard::{Answers, Effects, Guard, Move, Start, Stored};
use super::peer::{Origin, Peer, State};
use super::record::View;

/// How long a cluster must be the best before it is adopted, so that nodes which start together
/// restart only once.
pub(super) const SETTLE_MS: u64 = 300;

/// The parent's members in the site that is being promoted, and in the other sites.
#[derive(Clone, Debug, Hash)]
pub(super) struct Promotion {
    pub(super) site: BTreeSet<NodeId>,
    pub(super) others: BTreeSet<NodeId>,
}

impl Promotion {
    pub(super) fn of(view: &View<'_>) -> Option<Self> {
        let (former, parent) = (&view.tentative()?.members, view.roster.fenced.first()?.0);
        let site_of = |id: &NodeId| former.get(id)?.site;
        let own = view.configuration.voters.iter().find_map(site_of);
        let members = view.roster.fenced.iter().filter(|it| it.0 == parent).map(|it| it.1);
        let members = members.filter(|id| former.contains_key(id));
        let (site, mut others): (BTreeSet<_>, _) = members.partition(|id| site_of(id) == own);
        // A node of the old site passes through this state when it copies the log.
        others.remove(&view.id);
        Some(Self { site, others })
    }

    pub(super) fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.site.iter().filter(|id| counts(**id)).count() * 2 > self.site.len()
    }
}

/// Corrects the join request of a node whose flags are from before a promotion: the old site gets
/// no vote, even if the leader's `--grpc-peers` names it.
pub(crate) fn correct_join(mut request: MemberRequest, view: &View<'_>) -> MemberRequest {
    if let MemberRequest::Join { id, stays_learner, .. } = &mut request
        && let Some(site) = view.roster.former(*id).and_then(|former| former.site)
    {
        let mut voters = view.configuration.voters.iter();
        *stays_learner |= voters.all(|id| view.roster.site(*id) != Some(site));
    }
    request
}

impl Start {
    pub(super) fn awaits_peers(&self, stored: &Stored) -> bool {
        stored.is_unconfirmed && (self.has_join_flag || !self.named.is_empty())
    }
}

/// The nodes whose majority a restored cluster needs, where `--grpc-peers` may be out of date.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Electorate {
    /// A majority of any of these groups is enough. Without one, the flags name the only group.
    groups: Vec<BTreeSet<NodeId>>,
    /// The old cluster's learners and removed nodes, which must not help to form a majority.
    former: BTreeSet<NodeId>,
    /// Those of them that the flags name. They are awaited once the cluster has its majority.
    deferred: BTreeSet<NodeId>,
    /// The peers that the flags lack, and that await this node, with their gRPC addresses.
    callers: BTreeMap<NodeId, String>,
}

impl Electorate {
    pub(crate) fn new(groups: Vec<BTreeSet<NodeId>>, former: BTreeSet<NodeId>) -> Self {
        Self { groups, former, ..Self::default() }
    }

    pub fn overrides_flags(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Returns whether a named node can help to form the majority.
    pub(super) fn counts(&self, id: NodeId) -> bool {
        self.groups.is_empty() || self.groups.iter().any(|group| group.contains(&id))
    }
}

impl Guard {
    /// Call it before the first event.
    pub(crate) fn set_electorate(&mut self, mut electorate: Electorate) {
        if electorate.overrides_flags() {
            let counts = |id: &NodeId| electorate.counts(*id);
            self.gathering.awaited.retain(counts);
            (self.start.named, electorate.deferred) =
                self.start.named.iter().copied().partition(counts);
        }
        self.electorate = electorate;
    }

    /// Returns the address of an [awaited](Guard::awaited) node that the flags lack.
    pub fn caller_address(&self, id: NodeId) -> Option<&String> {
        self.electorate.callers.get(&id)
    }

    /// Takes a replacement that awaits this node for a named peer, if this node is empty or still
    /// alone. That peer may know of a change of members that this node's flags and backup lack.
    pub(super) fn name_caller(&mut self, peer: &Peer, view: &View<'_>) {
        let Self { start, electorate, .. } = self;
        let Some(theirs) = peer.standing.timeline.as_ref().filter(|_| awaits(peer, view)) else {
            return;
        };
        let is_free = match &self.timeline {
            None => !start.has_join_flag,
            Some(ours) => {
                self.stored.is_unconfirmed
                    && view.configuration.members().len() == 1
                    && ours.is_rival_of(theirs)
            }
        };
        if is_free
            && theirs.purpose == Purpose::Replacement
            && theirs.shard == start.shard
            && (peer.standing.is_serving || !electorate.former.contains(&peer.id))
            && (1..MEMBERS_MAX).contains(&start.named.len())
            && !start.named.contains(&peer.id)
            && peer.id != view.id
            && !peer.addresses.grpc.is_empty()
        {
            if electorate.groups.is_empty() {
                electorate.groups.push(&start.named | &[view.id].into());
            }
            start.named.insert(peer.id);
            electorate.callers.insert(peer.id, peer.addresses.grpc.clone());
        }
    }

    /// Advances the gathering of the named nodes.
    pub(super) fn gather(&mut self, view: &View<'_>, elapsed_ms: u64) -> Effects {
        let has_majority = self.has_majority(view);
        let Self { gathering, start, stored, answers, electorate, .. } = self;
        if has_majority && view.last.index > 0 {
            start.named.append(&mut electorate.deferred);
        }
        if view.last.index == 0 {
            // An empty node polls only the nodes in its flags by itself.
            gathering.awaited = electorate.callers.keys().copied().collect();
        }
        gathering.step(start, stored, answers, view, (has_majority, elapsed_ms))
    }

    /// Returns whether most nodes of a group are voters, or were removed by this cluster. `--join`
    /// gives no ids, so any second voter is enough if there are none.
    fn has_majority(&self, view: &View<'_>) -> bool {
        let (voters, named) = (&view.committed.voters, &self.start.named);
        if named.is_empty() && self.electorate.groups.is_empty() {
            return voters.len() > 1;
        }
        let counts = |id: &&NodeId| voters.contains(id) || view.roster.is_removed(**id);
        let is_majority = match &self.electorate.groups[..] {
            [] => named.iter().chain([&view.id]).filter(counts).count() * 2 > named.len() + 1,
            groups => groups.iter().any(|it| it.iter().filter(counts).count() * 2 > it.len()),
        };
        // A member that has restored the data serves only with its own majority, and may know the
        // old voters better than this node does.
        let has_confirmed = |peer: &Peer| {
            let origin = peer.standing.origin.map(|it| it.cluster);
            self.is_ours(peer) && origin == peer.cluster && peer.standing.state == State::Serving
        };
        is_majority || self.answers.values().flatten().any(has_confirmed)
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Gathering {
    /// The named peers that are neither members of the restored cluster nor removed from it.
    pub(super) awaited: BTreeSet<NodeId>,
    /// The awaited peers that belong to another cluster, and will not merge with this one.
    pub(super) foreign: Vec<NodeId>,
    /// Whether an awaited peer serves another cluster, or may do so and has not been polled yet.
    pub(super) is_paused: bool,
    pub(super) chosen: Option<ClusterId>,
    /// The best cluster to adopt, and for how long it has been that.
    best: Option<(Origin, u64)>,
}

impl Gathering {
    fn step(
        &mut self,
        start: &Start,
        stored: &mut Stored,
        answers: &Answers,
        view: &View<'_>,
        (has_majority, elapsed_ms): (bool, u64),
    ) -> Effects {
        // The flags of a promoted site may name the lost one.
        if stored.is_replaced || stored.can_return || view.roster.predecessor.is_some() {
            *self = Self::default();
            return Effects::default();
        }
        let named = start.named.iter().filter_map(|id| answers.get(id)?.as_ref());
        if view.last.index == 0 && !start.has_join_flag {
            // An empty node cannot reject a second leader by its cluster, so it keeps its choice.
            let is_wanted = named.clone().any(|it| it.cluster == self.chosen && names(it, view));
            if self.chosen.is_none() || !is_wanted {
                let hosts = named.clone().filter(|peer| awaits(peer, view));
                self.chosen = hosts.max_by_key(|it| it.members.len()).and_then(|it| it.cluster);
                stored.is_unconfirmed |= self.chosen.is_some();
            }
        }
        let (ours, is_restored) = (view.committed.cluster, view.last.term >= RESTORE_TERM_GAP);
        if ours.is_none() || !is_restored && !stored.is_unconfirmed {
            return Effects::default();
        }
        let members = view.configuration.members();
        self.awaited = &start.named - &members;
        self.awaited.retain(|id| !view.roster.is_removed(*id));
        let awaited = named.clone().filter(|peer| self.awaited.contains(&peer.id));
        let foreign = awaited.clone().filter(|peer| peer.cluster.is_some() && peer.cluster != ours);
        let has_rival = foreign.clone().any(|peer| names(peer, view) && peer.standing.is_serving);
        self.is_paused =
            has_rival || !has_majority && self.awaited.iter().any(|id| !answers.contains_key(id));
        if has_majority {
            stored.is_unconfirmed = false;
        } else if has_rival && !stored.is_unconfirmed {
            (stored.is_unconfirmed, stored.origin) = (true, None);
        }

        // The node may leave its cluster if it has served no client, and knows no second member.
        let is_alone = start.awaits_peers(stored) && members.len() == 1;
        let unused = stored.origin.filter(|origin| is_alone && view.snapshot == origin.last);
        let will_merge = |peer: &&Peer| {
            stored.origin.and_then(|own| equal_origin(peer, own, view)).is_some()
                && (peer.members.len() == 1 || unused.is_some())
        };
        self.foreign = foreign.clone().filter(|it| !will_merge(it)).map(|it| it.id).collect();
        let best = unused.and_then(|own| best_origin(own, &Vec::from_iter(named), view));
        let kept = self.best.filter(|(origin, ms)| Some(*origin) == best || *ms >= SETTLE_MS);
        self.best = kept.map(|(it, ms)| (it, ms + elapsed_ms)).or(best.map(|it| (it, 0)));
        if let Some((origin, ms)) = self.best {
            let moves = (ms >= SETTLE_MS).then_some(Move::Adopt(origin));
            self.awaited.retain(|_| moves.is_none());
            return Effects { moves, ..Effects::default() };
        }

        // An empty node must not decide between two backups, or be taken from a serving cluster.
        let is_contested =
            has_rival || members.len() == 1 && foreign.clone().any(|peer| awaits(peer, view));
        let admitted = awaited.filter(|peer| {
            let chosen = peer.standing.chosen.filter(|_| !is_contested);
            peer.cluster.or(chosen) == ours && !peer.addresses.grpc.is_empty()
        });
        let admits = admitted.map(|peer| (peer.id, peer.addresses.clone())).collect();
        Effects { admits, ..Effects::default() }
    }
}

fn awaits(peer: &Peer, view: &View<'_>) -> bool {
    peer.standing.awaited.contains(&view.id)
}

/// Returns whether the peer takes this node for a present or future member.
fn names(peer: &Peer, view: &View<'_>) -> bool {
    awaits(peer, view) || peer.members.contains(&view.id)
}

/// Returns the peer's origin if it has the data of `own`, and awaits this node.
fn equal_origin(peer: &Peer, own: Origin, view: &View<'_>) -> Option<Origin> {
    let origin = peer.standing.origin.filter(|it| Some(it.cluster) == peer.cluster);
    origin.filter(|it| it.payload_hash == own.payload_hash && awaits(peer, view))
}

/// Finds a better cluster with this node's data. One that has grown ranks first, and then the
/// earliest restore. A node alone trusts its own clock, so one that is fast has expired keys.
fn best_origin(own: Origin, peers: &[&Peer], view: &View<'_>) -> Option<Origin> {
    let rank = |origin: &Origin| {
        let has_grown =
            peers.iter().any(|it| it.cluster == Some(origin.cluster) && it.members.len() > 1);
        (has_grown, Reverse(origin.last.index), origin.cluster)
    };
    let equal = peers.iter().filter_map(|peer| equal_origin(peer, own, view));
    // The voter of an origin has voted in that cluster, and must not start over in it.
    equal.filter(|it| it.voter != view.id).max_by_key(rank).filter(|best| rank(best) > rank(&own))
}
