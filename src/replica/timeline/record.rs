//! The timeline record. The roster stores it, and so the log, snapshots, backups and the archive
//! all carry it. A roster of version 0.1.1 has no [`Lineage`], and its other fields stand in.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::members::{MEMBERS_MAX, Predecessor, Roster};
use raftkv_storage::reshard::Record;
use raftkv_storage::timeline::{EPOCH_MS, Lineage, Purpose};
use raftkv_storage::types::{
    ClusterId, Configuration, EntryId, Index, NodeId, RESTORE_TERM_GAP, SnapshotMeta,
};

use super::switch;

/// The state of a node's Raft and log, as far as timelines depend on it.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub id: NodeId,
    pub leader: Option<NodeId>,
    pub last: EntryId,
    pub snapshot: EntryId,
    /// The latest configuration, and the latest committed one.
    pub configuration: &'a Configuration,
    pub committed: &'a Configuration,
    pub roster: &'a Roster,
    pub claim: Option<ShardRecord>,
    pub reshard: Option<&'a Record>,
    pub can_vote: bool,
    pub is_diverged: bool,
}

impl View<'_> {
    /// Returns whether the voters for which `counts` holds are a quorum.
    pub(super) fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        is_quorum(self.configuration, counts)
    }

    /// Returns the parent, if this is a promotion that no leader has confirmed yet.
    pub(super) fn tentative(&self) -> Option<&Predecessor> {
        self.roster.predecessor.as_ref().filter(|it| it.is_tentative)
    }
}

pub(super) fn is_quorum(members: &Configuration, counts: impl Fn(NodeId) -> bool) -> bool {
    [&members.voters, &members.outgoing]
        .into_iter()
        .all(|ids| ids.is_empty() || ids.iter().filter(|id| counts(**id)).count() * 2 > ids.len())
}

/// The place of one cluster in the history of its deployment.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Timeline {
    /// It is drawn for one request of an operator, and so identifies that request too.
    pub cluster: ClusterId,
    pub shard: Option<Shard>,
    pub purpose: Purpose,
    /// The ancestors that must not serve beside it, the newest first.
    pub replaces: Vec<ClusterId>,
    /// The ancestors that it never stops: those that an automatic restore watches, the parent and
    /// the first ancestor of a copy, and the sources of a resharding.
    pub sources: Vec<ClusterId>,
    /// The time of the request, in Unix milliseconds. Zero for an original.
    pub requested_ms: u64,
    /// Its known ancestors, also through reshardings.
    pub ancestors: Vec<ClusterId>,
    /// The time of the last request of an operator that has led to this timeline. `None` while a
    /// resharding keeps it from serving.
    pub rank_ms: Option<u64>,
}

impl Timeline {
    pub(super) fn of(cluster: ClusterId, shard: Option<Shard>, view: &View<'_>) -> Self {
        let mut replaces = Vec::from_iter(view.roster.replaced());
        replaces.dedup();
        let purpose = match view.roster.lineage {
            Some(lineage) => lineage.purpose,
            None if !replaces.is_empty() => Purpose::Replacement,
            None if view.last.term >= RESTORE_TERM_GAP => Purpose::Copy,
            None => Purpose::Original,
        };
        let requested_ms = match view.roster.lineage {
            _ if purpose == Purpose::Original => 0,
            Some(Lineage { requested_ms: logged @ 1.., .. }) => logged,
            _ => time_of(view.snapshot.index),
        };
        let lineage_of = |wanted| view.roster.lineage.filter(|_| purpose == wanted);
        let mut sources = Vec::from_iter(view.roster.watched().iter().map(|it| it.0));
        sources.dedup();
        sources.extend(lineage_of(Purpose::Copy).iter().flat_map(|it| [it.parent, it.root]));
        let automatic = lineage_of(Purpose::AutomaticRestore);
        let mut rank_ms = automatic.map_or(requested_ms, |it| it.inherited_ms);
        let mut ancestors = Vec::from_iter(view.roster.ancestors());
        ancestors.dedup();
        if let Some(moved) = switch::moved(view.reshard) {
            sources.extend(moved.sources.iter().filter_map(|id| parse_cluster_id(id)));
            ancestors.extend(moved.clusters.iter().filter_map(|id| parse_cluster_id(id)));
            rank_ms = switch::rank_ms(moved, rank_ms);
        }
        let rank_ms = view.reshard.is_none_or(|it| it.phase.serves()).then_some(rank_ms);
        Self { cluster, shard, purpose, replaces, sources, requested_ms, ancestors, rank_ms }
    }

    /// Returns whether different requests have led from a common ancestor to the two, and neither
    /// descends from the other.
    pub(super) fn is_rival_of(&self, other: &Self) -> bool {
        // Two replacements of one cluster are rivals even while they have no rank.
        let share_parent = [self.purpose, other.purpose] == [Purpose::Replacement; 2]
            && self.replaces.iter().any(|id| other.replaces.contains(id));
        self.cluster != other.cluster
            && (share_parent || self.has_other_request(other) && self.shares_ancestry(other))
            && overlap(self.shard, other.shard)
            && !self.descends_from(other.cluster)
            && !other.descends_from(self.cluster)
    }

    /// Returns whether both can serve, and their last requests differ. An automatic restore is no
    /// request, and has its parent's rank.
    fn has_other_request(&self, other: &Self) -> bool {
        let are_requested = ![self.purpose, other.purpose].contains(&Purpose::AutomaticRestore);
        self.rank_ms.zip(other.rank_ms).is_some_and(|(a, b)| a != b || are_requested)
    }

    fn descends_from(&self, id: ClusterId) -> bool {
        [&self.replaces, &self.sources, &self.ancestors].iter().any(|ids| ids.contains(&id))
    }

    /// Returns whether the two belong to one deployment, or a resharding links their deployments.
    pub(super) fn shares_ancestry(&self, other: &Self) -> bool {
        let mut ours = self.ancestors.iter().chain([&self.cluster]);
        ours.any(|id| *id == other.cluster || other.ancestors.contains(id))
    }

    /// Returns whether this is a copy of `other`, or of a cluster from which `other` descends too.
    pub(super) fn is_copy_beside(&self, other: &Self) -> bool {
        let is_shared = |id: &ClusterId| *id == other.cluster || other.descends_from(*id);
        self.purpose == Purpose::Copy
            && self.cluster != other.cluster
            && overlap(self.shard, other.shard)
            && self.sources.iter().any(is_shared)
    }

    /// Returns the key by which rivals are ordered.
    pub(super) fn order(&self) -> (u64, ClusterId) {
        (self.rank_ms.unwrap_or(self.requested_ms), self.cluster)
    }

    /// Returns whether `other` must stop while this timeline serves (rules 4 and 6).
    pub(super) fn outranks(&self, other: &Self) -> bool {
        self.replaces.contains(&other.cluster)
            || self.ancestors.contains(&other.cluster)
                && !self.sources.contains(&other.cluster)
                && self.has_other_request(other)
            || self.is_rival_of(other) && self.order() > other.order()
    }

    /// Returns whether these are two timelines of one deployment, of which only one may serve.
    pub(super) fn is_related_to(&self, other: &Self) -> bool {
        self.outranks(other) || other.outranks(self)
    }
}

pub fn parse_cluster_id(hex: &str) -> Option<ClusterId> {
    u128::from_str_radix(hex, 16).ok().map(ClusterId)
}

/// Returns whether two shards have a slot in common, where `None` stands for all slots.
pub(super) fn overlap(own: Option<Shard>, other: Option<Shard>) -> bool {
    let slots = own.map(Shard::slots).zip(other.map(Shard::slots));
    slots.is_none_or(|(own, other)| own.start() <= other.end() && other.start() <= own.end())
}

/// Returns the first cluster of the deployment to which a cluster with this roster belongs.
pub fn root_of(cluster: ClusterId, roster: &Roster) -> ClusterId {
    let root = roster.lineage.filter(|it| it.purpose != Purpose::Copy).map(|it| it.root);
    root.or(roster.ancestors().last()).unwrap_or(cluster)
}

/// Returns the time at which a timeline began, from an index near its start.
pub(super) fn time_of(index: Index) -> u64 {
    EPOCH_MS + index / 1_000
}

/// Returns the first roster of a timeline that leaves the log of `parent`, whose roster is `old`.
///
/// It holds no time, so that all restores of one backup have equal snapshots, and can merge.
pub fn begin(old: &Roster, parent: &SnapshotMeta, purpose: Purpose) -> Roster {
    let mut roster = Roster::without_founders();
    let Some(cluster) = parent.configuration.cluster else { return roster };
    let source = old.lineage.filter(|_| purpose == Purpose::Copy).map(|it| it.root);
    let root = source.unwrap_or_else(|| root_of(cluster, old));
    let lineage = roster.lineage.insert(Lineage::new(root, cluster, parent.last.index, purpose));
    if purpose == Purpose::Copy {
        return roster;
    }
    let address = |id| old.members.get(&id).map(|it| it.addresses.grpc.clone());
    let members = parent.configuration.members();
    let listed = members.iter().map(|id| (cluster, *id, address(*id).unwrap_or_default()));
    // A long series of automatic restores must leave room for the clusters that were replaced.
    let (watched, replaced) = old.fenced.split_at(old.watched().len());
    let kept = watched.len().min(MEMBERS_MAX / 2);
    roster.fenced = listed.chain([&watched[..kept], replaced].concat()).take(MEMBERS_MAX).collect();
    if purpose == Purpose::AutomaticRestore {
        // No operator has asked to stop the parent. The requests to stop its ancestors still hold.
        lineage.watched = (members.len() + kept).min(MEMBERS_MAX) as u8;
        let is_original = parent.last.term < RESTORE_TERM_GAP;
        let derived_ms = if is_original { 0 } else { time_of(parent.last.index) };
        // The archive may end before the parent's first leader has logged the time of the request.
        let logged = old.lineage.filter(|it| it.requested_ms > 0 || it.purpose == purpose);
        lineage.inherited_ms = logged.map_or(derived_ms, |it| it.last_request_ms());
    }
    roster
}

/// Completes the record in a timeline's first roster entry. `first` is the index of its snapshot.
pub fn set_request_time(roster: &mut Roster, first: Index) {
    if let Some(lineage) = roster.lineage.as_mut().filter(|it| it.requested_ms == 0) {
        lineage.requested_ms = time_of(first);
    }
}

/// Turns a roster from [`begin`] into that of a promotion of the site of `node`. Returns the other
/// nodes of that site, which start as learners. `time_ms` is the log time at the parent's end.
pub fn keep_site(
    roster: &mut Roster,
    old: &Roster,
    parent: &SnapshotMeta,
    node: NodeId,
    time_ms: u64,
) -> BTreeSet<NodeId> {
    let (ids, mut former) = (parent.configuration.members(), old.members.clone());
    former.retain(|id, _| ids.contains(id));
    roster.members.clone_from(&former);
    roster.members.retain(|_, record| record.site == old.site(node));
    roster.members.iter_mut().for_each(|(id, record)| record.awaits_promotion = *id != node);
    for (id, record) in old.predecessor.iter().flat_map(|it| &it.members) {
        if former.len() < MEMBERS_MAX && !old.is_removed(*id) {
            former.entry(*id).or_insert_with(|| record.clone());
        }
    }
    roster.predecessor = Some(Predecessor::new(parent.last, time_ms, former));
    roster.members.keys().copied().filter(|id| *id != node).collect()
}
