//! Split guard: keeps nodes that name each other as peers from serving as separate clusters.
//!
//! A restore or forced recovery creates a one-node cluster, and an operator may run it on several
//! nodes. So if its flags name other nodes, that cluster is *unconfirmed*: it runs Raft, but
//! refuses clients until a majority of the named nodes are its voters. A node belongs to one
//! cluster, so only one cluster can get that majority. Safety depends on nothing else here.
//!
//! The other rules gather the majority:
//!
//! - A node with the same first snapshot as a better-ranked cluster *adopts* that cluster: it
//!   restarts with the same data under that cluster's snapshot header. Neither has served a write.
//! - An empty node chooses one of the clusters that await it.
//! - The leader admits both kinds as learners, and promotes them like nodes that have joined.
//!
//! A cluster can also be split already, for example by an older release. A node stops serving while
//! a named peer serves another cluster, and for good if its own lacks the majority.
//!
//! A restored cluster may *fence* the old one, if the operator has said so. Polls and answers carry
//! the fenced cluster ids. A node whose cluster is among them stops for good, and tells its peers.

mod promotion;
pub(super) mod sites;
pub(crate) mod standing;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use raftkv_raft::{Envelope, Message, Raft, Ready};
use raftkv_storage::health::{Alarm, Health, NotReady, Readiness};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::members::{Addresses, MemberRequest, Roster};
use raftkv_storage::types::{ClusterId, EntryId, NodeId, RESTORE_TERM_GAP};
use raftkv_types::small_map::SmallMap;

use promotion::Promotion;
use standing::{Origin, Restoration, Sighting, Standing};

/// How long a cluster must be the best before it is adopted, so that nodes which start together
/// restart only once.
const SETTLE_MS: u64 = 300;
/// How long a poll from another cluster raises an alarm.
const FOREIGN_CALL_MS: u64 = 5_000;
const SUPERSEDED: &str = "a restored or recovered cluster has replaced this one, which no longer \
    serves; move this node's data directory aside, because it may have writes that the new \
    cluster lacks, and start the node empty with the new cluster's flags";

const SITE_SUPERSEDED: &str = "a promoted site or a restored cluster has replaced this cluster, \
    which no longer serves, and may have writes that the new one lacks; run 'raftkv cluster \
    rejoin-site' on a promoted site, or move this node's data directory aside and join the new \
    cluster";

/// The guard of one node. The default names no peers, and never refuses.
#[derive(Debug, Default)]
pub struct SplitGuard {
    /// The other nodes in `--grpc-peers`.
    pub(super) named: BTreeSet<NodeId>,
    has_join_flag: bool,
    state: Restoration,
    /// The named peers that are neither members of a restored cluster nor removed from it; or,
    /// during a tentative promotion, the nodes that it would fence.
    awaited: BTreeSet<NodeId>,
    /// The named peers that answered their last poll.
    sightings: SmallMap<NodeId, Sighting>,
    /// Whether an awaited peer serves another cluster.
    has_rival: bool,
    /// The named peers whose first poll has not ended.
    unpolled: BTreeSet<NodeId>,
    /// Whether the cluster lacks the majority, and one of those might be a rival.
    is_probing: bool,
    chosen: Option<ClusterId>,
    /// The best cluster to adopt, and the monotonic time since which it has been that.
    candidate: Option<(Origin, u64)>,
    adopted: Option<Origin>,
    /// The cluster in the log, and the time, at the last tick.
    cluster: Option<ClusterId>,
    now_ms: u64,
    /// See [`Standing::fenced`].
    fenced: BTreeSet<ClusterId>,
    /// The sender and time of the last poll from an unnamed node of another cluster that may serve.
    foreign_call: Option<(NodeId, u64)>,
    /// Whether the first tick is still to come.
    is_starting: bool,
    has_site: bool,
    /// The members of other sites whose first poll has not ended.
    unpolled_standby: BTreeSet<NodeId>,
    promotion: Option<Promotion>,
    /// The other voters whose first poll has not ended.
    unpolled_voters: BTreeSet<NodeId>,
}

impl SplitGuard {
    pub fn new(named: BTreeSet<NodeId>, has_join_flag: bool, state: Restoration) -> Self {
        Self {
            unpolled: named.clone(),
            named,
            has_join_flag,
            state,
            is_starting: true,
            ..Self::default()
        }
    }

    /// Returns the state to store.
    pub fn state(&self) -> Restoration {
        self.state
    }

    /// Returns the nodes to poll in addition to the members.
    pub fn awaited(&self) -> &BTreeSet<NodeId> {
        &self.awaited
    }

    /// Returns the cluster in which this node must restart.
    pub fn adopted(&self) -> Option<Origin> {
        self.adopted
    }

    /// Returns the cluster that a tentative promotion is to replace, and the end of its log.
    pub fn invitation(&self) -> Option<(ClusterId, EntryId)> {
        self.promotion.as_ref().map(|promotion| promotion.old)
    }

    pub(super) fn may_confirm_promotion(&self, raft: &Raft) -> bool {
        !self.state.is_superseded && self.promotion.iter().any(|it| it.may_confirm(raft))
    }

    /// Returns whether this node has tried to reach each voter since it started.
    pub fn has_polled_voters(&self) -> bool {
        self.unpolled_voters.is_empty()
    }

    /// Returns whether this voter has yet to learn whether the standby has taken over.
    pub(super) fn is_polling_standby(&self) -> bool {
        !self.unpolled_standby.is_empty()
    }

    /// Returns whether clients must be refused.
    pub fn is_suspended(&self) -> bool {
        self.has_rival
            || self.is_probing
            || self.is_polling_standby()
            || self.promotion.is_some()
            || self.is_waiting()
            || self.state.is_superseded
    }

    fn is_waiting(&self) -> bool {
        self.state.is_unconfirmed && (self.has_join_flag || !self.named.is_empty())
    }

    pub fn standing(&self, raft: &Raft) -> Standing {
        // A single voter is about to lead.
        let voters = &raft.configuration().voters;
        let has_quorum = raft.leader().is_some()
            || voters.len() == 1 && (!self.has_site || voters.contains(&raft.id()));
        let is_serving = has_quorum
            && self.promotion.is_none()
            && !self.is_waiting()
            && !self.state.is_superseded;
        let admits = self.adopted.is_none() && self.promotion.is_none();
        let awaited = if admits { self.awaited.clone() } else { BTreeSet::new() };
        Standing {
            is_serving,
            awaited,
            origin: self.state.origin,
            chosen: self.chosen,
            fenced: self.fenced.clone(),
        }
    }

    pub fn fenced(&self) -> &BTreeSet<ClusterId> {
        &self.fenced
    }

    /// Handles a poll that is addressed to this node's id.
    pub(crate) fn observe_caller(
        &mut self,
        id: NodeId,
        cluster: Option<ClusterId>,
        fenced: &BTreeSet<ClusterId>,
    ) {
        self.check_fence(fenced);
        let may_serve = |theirs| Some(theirs) != self.cluster && !fenced.contains(&theirs);
        if self.cluster.is_some() && cluster.is_some_and(may_serve) && !self.named.contains(&id) {
            self.foreign_call = Some((id, self.now_ms));
        } else if cluster.is_some_and(|theirs| fenced.contains(&theirs)) {
            self.foreign_call.take_if(|(last, _)| *last == id);
        }
    }

    /// Drops a superseded node's messages, so that its cluster neither commits nor recruits wiped
    /// nodes. Vote rejections are still sent: they keep empty nodes from founding a cluster.
    pub(crate) fn filter(&self, ready: &mut Ready) {
        if self.state.is_superseded {
            let is_kept = |it: &Envelope| {
                it.to == it.from
                    || matches!(it.message, Message::RequestVoteResponse { granted: false, .. })
            };
            ready.messages.retain(is_kept);
            ready.promises.retain(is_kept);
        }
    }

    fn check_fence(&mut self, fenced: &BTreeSet<ClusterId>) {
        if let Some(ours) = self.cluster.filter(|ours| fenced.contains(ours)) {
            self.state.is_superseded = true;
            self.fenced.insert(ours);
        }
    }

    /// Takes the result of a poll; `None` if the peer did not answer.
    pub(crate) fn observe(&mut self, peer: NodeId, sighting: Option<Sighting>) {
        self.unpolled.remove(&peer);
        self.unpolled_standby.remove(&peer);
        self.unpolled_voters.remove(&peer);
        if let Some(promotion) = &mut self.promotion {
            promotion.observe(peer, sighting.as_ref(), self.cluster);
        }
        sighting.iter().flat_map(|it| &it.standing).for_each(|it| self.check_fence(&it.fenced));
        match sighting.filter(|_| self.named.contains(&peer)) {
            Some(sighting) => self.sightings.insert(peer, sighting),
            None => self.sightings.remove(&peer),
        };
    }

    /// Applies the rules. Returns the peers that a leader should admit.
    pub(super) fn tick(
        &mut self,
        raft: &Raft,
        roster: &Roster,
        now_ms: u64,
    ) -> Vec<(NodeId, Addresses)> {
        (self.cluster, self.now_ms) = (raft.configuration().cluster, now_ms);
        self.follow_sites(raft, roster);
        if self.promotion.is_none() {
            self.fenced.extend(roster.fenced.iter().map(|(cluster, ..)| *cluster));
        }
        self.foreign_call.take_if(|(_, at_ms)| now_ms.saturating_sub(*at_ms) > FOREIGN_CALL_MS);
        if self.state.is_superseded {
            self.fenced.extend(self.cluster);
            self.awaited.clear();
            return Vec::new();
        }
        // The flags of a promoted site may name the lost one.
        if roster.predecessor.is_some() {
            self.awaited = self.promotion.as_ref().map(|it| it.others.clone()).unwrap_or_default();
            // A member that calls from the old cluster is about to leave it.
            self.foreign_call.take_if(|(id, _)| roster.members.contains_key(id));
            return Vec::new();
        }
        if raft.last().index == 0 && !self.has_join_flag {
            self.choose(raft.id());
        }
        let is_restored = raft.last().term >= RESTORE_TERM_GAP;
        let ours = raft.committed_configuration().cluster;
        let Some(ours) = ours.filter(|_| is_restored || self.state.is_unconfirmed) else {
            return Vec::new();
        };
        let members = raft.configuration().members();
        let is_awaited = |id: &NodeId| !members.contains(id) && !roster.is_removed(*id);
        self.awaited = self.named.iter().copied().filter(is_awaited).collect();
        let is_rival = |peer: &Sighting| peer.names(raft.id()) && peer.is_serving(&members);
        let has_rival = self.foreign(ours).any(|(_, peer)| is_rival(peer));
        self.has_rival = has_rival;
        let has_majority = self.has_majority(raft, roster);
        self.is_probing = !has_majority && !self.awaited.is_disjoint(&self.unpolled);
        if has_majority {
            self.state.is_unconfirmed = false;
        } else if has_rival && !self.state.is_unconfirmed {
            (self.state.is_unconfirmed, self.state.origin) = (true, None);
        }
        self.adopt(raft, now_ms);
        self.admissible(raft, ours)
    }

    fn follow_sites(&mut self, raft: &Raft, roster: &Roster) {
        if std::mem::take(&mut self.is_starting) {
            self.unpolled_standby = raft.configuration().members();
            self.unpolled_voters = raft.configuration().members();
        }
        self.unpolled_standby.retain(|id| sites::may_have_taken_over(*id, raft, roster));
        self.unpolled_voters.retain(|id| *id != raft.id() && raft.configuration().is_voter(*id));
        self.has_site = roster.site(raft.id()).is_some();
        self.promotion =
            Promotion::of(raft, roster).map(|new| self.promotion.take().unwrap_or(new));
        self.state.is_superseded |= self.promotion.iter().any(|it| it.must_give_up(raft));
    }

    /// Returns the awaited peers that belong to another cluster.
    fn foreign(&self, ours: ClusterId) -> impl Iterator<Item = (NodeId, &Sighting)> {
        self.awaited_sightings().filter(move |(_, it)| it.cluster.is_some_and(|id| id != ours))
    }

    fn awaited_sightings(&self) -> impl Iterator<Item = (NodeId, &Sighting)> {
        self.awaited.iter().filter_map(|id| Some((*id, self.sightings.get(id)?)))
    }

    /// Returns whether most named nodes are voters, or were removed by this cluster. `--join` gives
    /// no ids, so any second voter is enough if there are none.
    fn has_majority(&self, raft: &Raft, roster: &Roster) -> bool {
        let voters = &raft.committed_configuration().voters;
        if self.named.is_empty() {
            return voters.len() > 1;
        }
        let nodes = self.named.iter().copied().chain([raft.id()]);
        let count = nodes.filter(|id| voters.contains(id) || roster.is_removed(*id)).count();
        count * 2 > self.named.len() + 1
    }

    /// Lets an empty node choose a cluster. It has no cluster id by which to reject a second
    /// leader, so it keeps its choice while that cluster wants it.
    fn choose(&mut self, own: NodeId) {
        let peers = || self.sightings.values();
        let is_kept = self.chosen.is_some()
            && peers().any(|peer| peer.cluster == self.chosen && peer.names(own));
        if !is_kept {
            let best = peers().filter(|peer| peer.awaits(own)).max_by_key(|it| it.members.len());
            self.chosen = best.and_then(|peer| peer.cluster);
            self.state.is_unconfirmed |= self.chosen.is_some();
        }
    }

    /// Returns this node's origin if it may still leave its cluster: it has served no client, knows
    /// of no second member, and has kept its first snapshot.
    fn unused_origin(&self, raft: &Raft) -> Option<Origin> {
        let is_alone = self.is_waiting() && raft.configuration().members().len() == 1;
        self.state.origin.filter(|origin| is_alone && raft.snapshot() == origin.last)
    }

    /// Finds the best cluster with this node's data. One that has grown ranks first, and then the
    /// earliest restore. A node alone trusts its own clock, so one that is fast has expired keys.
    fn adopt(&mut self, raft: &Raft, now_ms: u64) {
        let best = self.unused_origin(raft).and_then(|own| {
            let rank = |origin: &Origin| {
                let mut peers = self.sightings.values();
                let has_grown =
                    peers.any(|it| it.cluster == Some(origin.cluster) && it.members.len() > 1);
                (has_grown, Reverse(origin.last.index), origin.cluster)
            };
            let inviting = self.sightings.values().filter(|peer| peer.awaits(raft.id()));
            let origins = inviting.filter_map(Sighting::origin);
            // The voter of an origin has voted in that cluster, and must not start over in it.
            let equal =
                origins.filter(|it| it.payload_hash == own.payload_hash && it.voter != raft.id());
            equal.max_by_key(rank).filter(|best| rank(best) > rank(&own))
        });
        let kept = self.candidate.filter(|(origin, _)| Some(*origin) == best);
        self.candidate = kept.or(best.map(|best| (best, now_ms)));
        let settled = kept.filter(|(_, since_ms)| now_ms.saturating_sub(*since_ms) >= SETTLE_MS);
        self.adopted = self.adopted.or(settled.map(|(origin, _)| origin));
    }

    /// Returns the awaited peers that have adopted or chosen this cluster.
    fn admissible(&self, raft: &Raft, ours: ClusterId) -> Vec<(NodeId, Addresses)> {
        if self.candidate.is_some() || self.adopted.is_some() {
            return Vec::new();
        }
        // An empty node must not decide between two backups, or be taken from a serving cluster.
        let is_contested = self.has_rival
            || (raft.configuration().members().len() == 1
                && self.foreign(ours).any(|(_, peer)| peer.awaits(raft.id())));
        let is_admissible = |peer: &Sighting| match peer.cluster {
            Some(theirs) => theirs == ours,
            None => !is_contested && peer.standing.iter().any(|it| it.chosen == Some(ours)),
        };
        let peers = self.awaited_sightings().filter(|(_, peer)| is_admissible(peer));
        let peers = peers.filter(|(_, peer)| !peer.addresses.grpc.is_empty());
        peers.map(|(id, peer)| (id, peer.addresses.clone())).collect()
    }

    /// Refuses to let a node join that is not named. It has no guard, and could serve as leader.
    pub(super) fn refusal(&self, request: &MemberRequest) -> Option<Reply> {
        let MemberRequest::Join { id, .. } = request else { return None };
        if self.state.is_superseded {
            return Some(Reply::error("TRYAGAIN another cluster has replaced this one; join that"));
        }
        (self.is_waiting() && !self.named.is_empty() && !self.named.contains(id)).then(|| {
            Reply::error(format!(
                "TRYAGAIN this restored cluster waits for the nodes in its --grpc-peers, which \
                 does not name {id}; if they are gone, restart its node without the peer flags"
            ))
        })
    }

    /// Adds the guard's state and alarms to this node's health.
    pub(super) fn check(&self, raft: &Raft, health: &mut Health) {
        health.suspended = self.is_suspended();
        if self.state.is_superseded {
            let message = if self.has_site { SITE_SUPERSEDED } else { SUPERSEDED };
            // Replace the other alarms, whose advice would bring this superseded cluster back.
            health.alarms = vec![Alarm::new("superseded", None, message.to_owned())];
            let reason = NotReady::new("superseded", message.to_owned());
            health.readiness = Some(Readiness::new(Some(reason), false, 0));
            return;
        }
        if let Some((id, _)) = self
            .foreign_call
            .filter(|_| raft.last().term >= RESTORE_TERM_GAP && self.promotion.is_none())
        {
            let message = format!(
                "node {id} of another cluster lists this node as a member, so the cluster from \
                 before the restore or recovery may be serving too; stop one of the two"
            );
            health.alarms.push(Alarm::new("split_cluster", Some(id), message));
        }
        if let Some(promotion) = &self.promotion {
            health.alarms.push(Alarm::new("awaiting_peers", None, promotion.describe_wait(raft)));
        } else if self.is_waiting() {
            health.alarms.push(Alarm::new("awaiting_peers", None, self.describe_wait(raft)));
        }
        let ours = raft.committed_configuration().cluster;
        let Some(ours) = ours.filter(|_| self.promotion.is_none()) else { return };
        let own_hash = self.state.origin.map(|origin| origin.payload_hash);
        let will_merge = |peer: &Sighting| {
            peer.origin().is_some_and(|theirs| Some(theirs.payload_hash) == own_hash)
                && peer.awaits(raft.id())
                && (peer.members.len() == 1 || self.unused_origin(raft).is_some())
        };
        for (id, _) in self.foreign(ours).filter(|(_, peer)| !will_merge(peer)) {
            let message = format!(
                "node {id} is in --grpc-peers, but belongs to another cluster: it has older data, \
                 or was restored or recovered separately; choose the cluster to keep, then stop \
                 the nodes of the other and start them with empty data directories"
            );
            health.alarms.push(Alarm::new("split_cluster", Some(id), message));
        }
    }

    fn describe_wait(&self, raft: &Raft) -> String {
        if self.named.is_empty() {
            return "this node was restored or recovered, and does not serve alone because --join \
                    names other nodes; to serve its data, restart it without --join; to join \
                    those nodes, start it with an empty data directory"
                .to_owned();
        }
        let voters = &raft.committed_configuration().voters;
        let missing: Vec<_> = self.named.difference(voters).map(NodeId::as_str).collect();
        format!(
            "this restored or recovered cluster does not serve until a majority of the nodes in \
             --grpc-peers has joined it (missing: {}); start them with the same backup restored, \
             or with empty data directories; if they are gone for good, restart this node without \
             the peer flags",
            missing.join(", ")
        )
    }
}

#[cfg(test)]
mod tests;
