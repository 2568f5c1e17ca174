//! A node's knowledge of the deployment, and the changes to its shard map.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftkv_config::ShardConfig;
use raftkv_frontends::Cluster;
use raftkv_frontends::shards::{Group, Shards};
use raftkv_replica::timeline::Timeline;
use raftkv_replica::timeline::map::{Claimant, ReportSource, ShardMap};
use raftkv_replica::timeline::owners::{Owner, Owners, inherits};
use raftkv_replica::timeline::shards::{Answer, Takeover};
use raftkv_storage::keyspace::slots::ShardRecord;
use raftkv_storage::members::Site;
use raftkv_storage::types::{ClusterId, NodeId};
use tokio::sync::watch;

use super::report::{self, Report, proto};
use crate::peers::advertise::to_member;
use crate::shared::NodeShared;

#[derive(Debug)]
pub(super) struct ShardState {
    pub(super) config: ShardConfig,
    pub(super) site: Option<Site>,
    pub(super) shards: Arc<Shards>,
    pub(super) shared: Arc<NodeShared>,
    pub(super) cluster: watch::Receiver<Arc<Cluster>>,
    /// This group's claim from the `SHARDS` file, used until an election lets the log be applied.
    pub(super) stored: Option<ShardRecord>,
    pub(super) answers: watch::Sender<BTreeMap<u16, Option<Answer>>>,
    pub(super) history: watch::Sender<Owners>,
    pub(super) serving_contenders: watch::Sender<Option<BTreeSet<ClusterId>>>,
}

impl ShardState {
    /// Takes over the shard map and the history from the `SHARDS` file.
    pub(super) fn load(&self, file: &proto::Map) {
        let writer = report::own_report(file).and_then(|own| own.cluster.cluster);
        let owner =
            report::groups(file).map(|it| it.record).find(|it| it.shard == self.config.shard);
        if let Some((ours, writer)) = self.timeline().zip(writer)
            && !inherits(&ours, writer, owner.as_ref(), self.takeover())
        {
            return;
        }
        let mut history = Owners::new(report::all_owners(file));
        report::disputing(file).for_each(|it| _ = history.add_disputing(it));
        self.history.send_replace(history);
        for group in report::groups(file) {
            self.learn(as_down(group), ReportSource::File);
        }
    }

    pub(super) fn takeover(&self) -> Takeover {
        let unnamed = if self.config.replaces { Takeover::AnyOwner } else { Takeover::Nobody };
        self.config.replaced_group.map_or(unnamed, Takeover::Group)
    }

    pub(super) fn record(&self) -> Option<ShardRecord> {
        let applied = *self.shared.shard_record.borrow();
        let Some(stored) = self.stored else { return applied };
        applied.filter(|it| it.owner == stored.owner && it.epoch > stored.epoch).or(Some(stored))
    }

    pub(super) fn owners(&self) -> BTreeMap<u16, ShardRecord> {
        self.shards.groups.borrow().iter().map(|(index, it)| (*index, it.record)).collect()
    }

    pub(super) fn contenders(&self) -> Vec<Owner> {
        let Some(claim) = self.record() else { return Vec::new() };
        let owners = self.owners();
        self.history.borrow().contenders(&claim, &owners)
    }

    pub(super) fn timeline(&self) -> Option<Timeline> {
        self.shared.contacts.borrow().caller.as_ref()?.standing.timeline.clone()
    }

    pub(super) fn report(&self) -> Report {
        let (cluster, record) = (Cluster::clone(&self.cluster.borrow()), self.record());
        let contacts = self.shared.contacts.borrow();
        let peers = contacts.routes.iter().map(|(id, route)| (*id, route.current.clone()));
        let own = contacts.caller.iter().map(|own| (own.id, own.addresses.grpc.clone()));
        let (grpc, sites) = (peers.chain(own).collect(), self.shared.sites.borrow().clone());
        let unfit = self.shared.availability.borrow().unfit.clone();
        Report { shard: self.config.shard, record, cluster, grpc, sites, unfit }
    }

    pub(super) fn leaderless(&self) -> Vec<u16> {
        let (groups, own) = (self.shards.groups.borrow(), self.config.shard);
        let others = (0..own.count()).filter(|index| *index != own.index());
        others.filter(|it| groups.get(it).is_none_or(|it| it.cluster.leader.is_none())).collect()
    }

    /// Returns the shards to ask about: those without a known leader, possibly this node's own.
    pub(super) fn wanted(&self) -> Vec<u32> {
        let own = self.cluster.borrow().leader.is_none().then_some(self.config.shard.index());
        self.leaderless().into_iter().chain(own).map(u32::from).collect()
    }

    /// Records what the shard `index` knows of this node's own group.
    pub(super) fn set_report_of_own(&self, index: u16, group: Option<Group>) {
        self.shards.reports_of_own.send_modify(|reports| match group {
            Some(group) => drop(reports.insert(index, group.into())),
            None => drop(reports.remove(&index)),
        });
    }

    /// Merges a report into the shard map. Returns whether the map names `group` as the owner.
    pub(super) fn learn(&self, mut group: Group, source: ReportSource) -> bool {
        let (record, index) = (group.record, group.record.shard.index());
        let has_leader = self.cluster.borrow().leader.is_some();
        let own = self.record().map(|record| Claimant { record, term: 0, has_leader });
        let Some(own) = own else { return false };
        self.shards.groups.send_if_modified(|groups| {
            let known = groups.get(&index).map(Arc::as_ref);
            if !own.accepts(&claimant(&group), known.map(claimant).as_ref(), source) {
                return false;
            }
            if let Some(known) = known.filter(|known| known.record.rank() == record.rank()) {
                // A claim from a `SHARDS` file of version 0.1.1 lacks this field.
                group.record.founded_ms = record.founded_ms.max(known.record.founded_ms);
                keep_known_sites(&mut group, known);
                keep_known_fields(&mut group.cluster, &known.cluster);
            }
            self.shared.tls.iter().for_each(|tls| tls.members.add(group.grpc.keys().copied()));
            let is_changed = known != Some(&group);
            groups.insert(index, group.into());
            is_changed
        });
        self.shards.group(index).is_some_and(|owner| owner.record.owner == record.owner)
    }

    /// Drops a member's client addresses from the map if another deployment has answered in its
    /// place. `claim` is the answering node's, or `None` if that node has no shards. The owner's
    /// next report brings the addresses back.
    pub(super) fn hide_displaced(&self, index: u16, id: NodeId, claim: Option<ShardRecord>) {
        self.shards.groups.send_if_modified(|groups| {
            let is_displaced = |known: &&mut Arc<Group>| {
                claim.is_none_or(|claim| claimant(known).is_displaced_by(&claim))
                    && known.cluster.member(id).is_some_and(|it| it.resp_port != 0 && !it.live)
            };
            let Some(known) = groups.get_mut(&index).filter(is_displaced) else { return false };
            for member in Arc::make_mut(known).cluster.members.iter_mut().filter(|it| it.id == id) {
                *member = to_member(id, &Default::default());
            }
            true
        });
    }

    /// Records that no node which answers knows the shard's leader.
    pub(super) fn forget_leader(&self, index: u16) {
        self.shards.groups.send_if_modified(|groups| {
            let led = groups.get_mut(&index).filter(|known| known.cluster.leader.is_some());
            led.is_some_and(|known| Arc::make_mut(known).cluster.leader.take().is_some())
        });
    }

    /// Records that no node of a shard's owner answers.
    pub(super) fn set_down(&self, index: u16) {
        self.set_report_of_own(index, None);
        self.shards.groups.send_if_modified(|groups| {
            let Some(known) = groups.get_mut(&index) else { return false };
            let down = Arc::new(as_down(Group::clone(known)));
            std::mem::replace(known, Arc::clone(&down)) != down
        });
    }
}

impl ShardMap for &ShardState {
    type Group = Group;

    fn as_owner(group: &Group) -> Owner {
        report::as_owner(group)
    }

    fn is_live(group: &Group) -> bool {
        group.cluster.members.iter().any(|it| it.live)
    }

    fn has_leader(group: &Group) -> bool {
        group.cluster.leader.is_some()
    }

    fn owner(&self, shard: u16) -> Option<Group> {
        self.shards.group(shard).map(Arc::unwrap_or_clone)
    }

    fn merge(&mut self, group: Group, source: ReportSource) -> bool {
        self.learn(group, source)
    }

    fn update_history(&mut self, update: impl FnOnce(&mut Owners) -> bool) {
        self.history.send_if_modified(update);
    }
}

pub(super) fn as_down(mut group: Group) -> Group {
    group.cluster.leader = None;
    group.unfit.clear();
    group.cluster.members.iter_mut().for_each(|member| member.live = false);
    group
}

fn claimant(Group { record, cluster, .. }: &Group) -> Claimant {
    Claimant { record: *record, term: cluster.term, has_leader: cluster.leader.is_some() }
}

/// Keeps the last leader and the client addresses, which a node lacks just after its start. A
/// member that is down gets no address back: its group may have hidden it.
fn keep_known_fields(new: &mut Cluster, known: &Cluster) {
    new.last_leader = new.last_leader.or(known.last_leader);
    for member in new.members.iter_mut().filter(|member| member.resp_port == 0 && member.live) {
        if let Some(known) = known.member(member.id) {
            *member = raftkv_frontends::Member { live: member.live, ..known.clone() };
        }
    }
}

/// Keeps the sites and their members. A standby that restarts during a disaster applies no log, and
/// so cannot report them, but the promotion needs them.
fn keep_known_sites(new: &mut Group, known: &Group) {
    for member in &known.cluster.members {
        let id = member.id;
        let Some(site) = known.sites.of(id) else { continue };
        if let Err(at) = new.cluster.members.binary_search_by_key(&id, |it| it.id) {
            if new.cluster.leader.is_some() {
                continue;
            }
            new.cluster.members.insert(at, member.clone());
        }
        if let Some(address) = known.grpc.get(&id) {
            new.grpc.entry(id).or_insert_with(|| address.clone());
        }
        if new.sites.of(id).is_none() {
            new.sites.labels.insert(id, site);
            new.sites.standby.extend(known.sites.standby.get(&id));
        }
    }
}
