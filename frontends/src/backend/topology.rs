//! Topology: this node's view of who can serve now. CLUSTER, Sentinel, ROLE, INFO, the shard map
//! and the redirects that Raft does not decide all derive from it.
//!
//! | This node | The master of its own slots |
//! |---|---|
//! | has a leader | is that leader |
//! | awaits an election | is the last leader, because clients treat a missing master as fatal |
//! | is in an outage, and reaches another shard | is the one that shard knows, never this node |
//! | is in an outage, and may be cut off | is unknown, so clients must ask another node |
//! | is fenced, suspended, or does not own its shard | is unknown too |

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::NodeId;

use crate::backend::{Backend, Services};
use crate::cluster::availability::{Availability, Hold};
use crate::cluster::shards::{Group, Refusal, Shards};
use crate::cluster::sites::Sites;
use crate::cluster::{Cluster, Member, Role};

/// Why a node cannot tell who serves its slots.
#[derive(Debug)]
pub(crate) enum Obstacle {
    Held(Hold),
    Shard(Refusal),
    /// It is in an outage, and the other members may have a leader without it.
    CutOff,
}

/// One Raft group, as the clients of this node see it.
#[derive(Debug)]
pub(crate) struct GroupView {
    /// `cluster.node` is this node, also in another group. The members exclude the standby of other
    /// sites, and include those whose address is unknown.
    pub(crate) cluster: Cluster,
    pub(crate) slots: RangeInclusive<u16>,
    unfit: BTreeSet<NodeId>,
    /// False if there is an [`Obstacle`].
    has_master: bool,
}

impl GroupView {
    /// Returns the members that clients can connect to.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.cluster.members.iter().filter(|member| member.resp_port != 0)
    }

    fn member(&self, id: Option<NodeId>) -> Option<&Member> {
        self.members().find(|member| Some(member.id) == id)
    }

    pub(crate) fn leader(&self) -> Option<&Member> {
        self.member(self.cluster.leader)
    }

    /// Returns the leader, or else the last leader.
    pub(crate) fn latest_leader(&self) -> Option<&Member> {
        self.member(self.cluster.leader.or(self.cluster.last_leader))
    }

    /// Returns the owner of the slots. Before the first election it is the same fixed member on
    /// every node.
    pub(crate) fn master(&self) -> Option<&Member> {
        self.latest_leader().or(self.members().next()).filter(|_| self.has_master)
    }

    /// Returns the members other than `master`, whether or not they serve.
    pub(crate) fn replicas_of(&self, master: NodeId) -> impl Iterator<Item = &Member> {
        self.members().filter(move |member| member.id != master)
    }

    /// Returns whether clients may be sent to a member.
    pub(crate) fn serves(&self, member: &Member) -> bool {
        serves(&self.cluster, &self.unfit, member)
    }
}

fn serves(cluster: &Cluster, unfit: &BTreeSet<NodeId>, member: &Member) -> bool {
    Some(member.id) == cluster.leader || member.live && !unfit.contains(&member.id)
}

/// Returns the target of a redirect to another shard: its leader, or else a member that can hold a
/// command until the election ends, or else its last leader. It is never a standby.
pub(crate) fn contact(shards: &Shards, index: u16) -> Option<Member> {
    let Group { cluster, sites, unfit, .. } = &*shards.group(index)?;
    let rank = |it: &&Member| (!serves(cluster, unfit, it), Some(it.id) != cluster.last_leader);
    let active =
        cluster.members.iter().filter(|it| it.resp_port != 0 && !sites.standby.contains(&it.id));
    cluster.addressed_leader().or_else(|| active.min_by_key(rank)).cloned()
}

/// See [`Topology::is_out_of_service`].
pub(crate) fn is_out_of_service(backend: &Backend) -> bool {
    Topology::new(&backend.services, &backend.cluster()).is_out_of_service()
}

/// A node's view of all groups at one moment.
pub(crate) struct Topology<'a> {
    services: &'a Services,
    local: &'a Cluster,
    availability: Availability,
    /// The address to which the client has connected. It replaces wildcard addresses.
    host: Option<&'a str>,
}

impl<'a> Topology<'a> {
    pub(crate) fn new(services: &'a Services, local: &'a Cluster) -> Self {
        Self { services, local, availability: services.availability.borrow().clone(), host: None }
    }

    /// Adapts the addresses to a client that has connected to `host`.
    pub(crate) fn seen_from(self, host: Option<&'a str>) -> Self {
        Self { host, ..self }
    }

    fn refusal(&self) -> Option<Refusal> {
        self.services.shards.as_ref()?.refusal()
    }

    /// Returns whether this node serves no data until an operator acts.
    pub(crate) fn is_replaced(&self) -> bool {
        self.availability.hold == Some(Hold::Fenced)
            || matches!(self.refusal(), Some(Refusal::Conflict(_)))
    }

    /// Returns whether this node's clients should leave it rather than wait.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.availability.is_in_outage || self.is_replaced()
    }

    fn has_lost_leader(&self) -> bool {
        self.availability.is_in_outage && self.local.addressed_leader().is_none()
    }

    /// Returns another shard's report about this node's group, once this node has lost its leader.
    fn report_of_own_group(&self) -> Option<Arc<Group>> {
        let shards = self.services.shards.as_ref().filter(|_| self.has_lost_leader())?;
        let reports = shards.reports_of_own.borrow();
        let rank = |it: &&Arc<Group>| {
            (it.cluster.leader.is_some_and(|id| id != self.local.node), it.cluster.term)
        };
        reports.values().max_by_key(rank).cloned()
    }

    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        match (self.availability.hold, self.refusal()) {
            (Some(hold @ Hold::Fenced), _) | (Some(hold), None) => Some(Obstacle::Held(hold)),
            (_, Some(refusal)) => Some(Obstacle::Shard(refusal)),
            _ => (self.has_lost_leader() && self.report_of_own_group().is_none())
                .then_some(Obstacle::CutOff),
        }
    }

    pub(crate) fn own(&self) -> GroupView {
        let (node, has_obstacle) = (self.local.node, self.obstacle().is_some());
        let slots = self.services.shards.as_ref().map_or(0..=16_383, |it| it.own.slots());
        let mut view = match self.report_of_own_group().filter(|_| !has_obstacle) {
            Some(group) => {
                let mut view = self.view(&group.cluster, &group.sites, &group.unfit, slots);
                let other = view.latest_leader().into_iter().chain(view.members());
                let other = other.map(|it| it.id).find(|id| *id != node);
                view.cluster.leader.take_if(|id| *id == node);
                (view.cluster.last_leader, view.has_master) = (other, other.is_some());
                view
            }
            None => {
                let sites = self.services.sites.borrow().clone();
                self.view(self.local, &sites, &self.availability.unfit, slots)
            }
        };
        view.cluster.role = if self.is_replaced() { Role::Follower } else { self.local.role };
        view.unfit.extend(self.is_out_of_service().then_some(node));
        if has_obstacle {
            (view.cluster.leader, view.has_master) = (None, false);
            view.unfit.extend(self.local.members.iter().map(|member| member.id));
        }
        view
    }

    /// Returns the group of another shard, if this node knows an address of it.
    pub(crate) fn other(&self, shard: Shard) -> Option<GroupView> {
        let group = self.services.shards.as_ref()?.group(shard.index())?;
        let view = self.view(&group.cluster, &group.sites, &group.unfit, shard.slots());
        view.master().is_some().then_some(view)
    }

    /// Returns the groups to which a resharding has moved all slots. Their node IDs may equal this
    /// node's, so they are seen from a node of another name.
    pub(crate) fn successors(&self) -> Option<Vec<GroupView>> {
        let groups = self.services.successor.groups()?;
        let (count, name) = (groups.len() as u16, format!("old.{:.28}", self.local.node.as_str()));
        let node = name.parse().ok()?;
        let view = |(at, group)| GroupView {
            cluster: Cluster { node, ..group },
            slots: Shard::new(at, count).map_or(0..=16_383, Shard::slots),
            unfit: BTreeSet::new(),
            has_master: true,
        };
        Some((0..).zip(groups).map(view).collect())
    }

    /// Returns this node's group, if only another shard has named its leader.
    pub(crate) fn own_with_reported_leader(&self) -> Option<GroupView> {
        self.has_lost_leader().then(|| self.own()).filter(|own| own.leader().is_some())
    }

    /// Returns the member most likely to serve, when no leader is known. A fenced node prefers a
    /// standby, whose site may have been promoted. This node itself comes last.
    pub(crate) fn likeliest_member(&self) -> Option<Member> {
        let (local, standby) = (self.local, self.services.sites.borrow().standby.clone());
        let is_fenced = self.availability.hold == Some(Hold::Fenced);
        let rank = |&&Member { id, live, .. }: &&Member| {
            let is_in_wrong_site = standby.contains(&id) != is_fenced;
            (id == local.node, is_in_wrong_site, !live, Some(id) != local.last_leader)
        };
        let members = local.members.iter().filter(|member| member.resp_port != 0);
        let mut member = members.min_by_key(rank)?.clone();
        if let Some(host) = self.host {
            member.replace_wildcard(host);
        }
        Some(member)
    }

    fn view(
        &self,
        cluster: &Cluster,
        sites: &Sites,
        unfit: &BTreeSet<NodeId>,
        slots: RangeInclusive<u16>,
    ) -> GroupView {
        let node = self.local.node;
        let site = self.services.sites.borrow().of(node);
        let mut cluster = Cluster { node, ..sites.offered_in(site, cluster) };
        if let Some(host) = self.host {
            cluster.members.iter_mut().for_each(|member| member.replace_wildcard(host));
        }
        GroupView { cluster, slots, unfit: unfit.clone(), has_master: true }
    }
}
