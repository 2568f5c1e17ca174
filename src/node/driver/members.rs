//! Member tracking: feeds the log's members and the peers' polls to the address book, and passes
//! its decisions to the transport, the per-peer tasks and the frontends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftkv_frontends::Member;
use raftkv_frontends::sites::Sites;
use raftkv_replica::timeline::{Standing, switch};
use raftkv_replica::{Input, Polled, Replica};
use raftkv_storage::members::{Addresses, ClusterStatus, Incarnation, Roster};
use raftkv_storage::types::{ClusterId, Configuration, EntryId, NodeId};
use raftkv_transport::Transport;
use tracing::{error, info, warn};

use super::availability::withhold_new_members;
use super::cluster::ClusterView;
use crate::peers::address_book::{AddressBook, Answer};
use crate::peers::advertise::{from_member, to_member};
use crate::peers::contacts::{Caller, Contacts};
use crate::peers::reports::{NodeReport, PollResult};
use crate::shared::NodeShared;

/// The current members and their addresses.
#[derive(Debug)]
pub(crate) struct Members {
    book: AddressBook,
    own: Caller,
    /// The replica's state when the address book was last updated.
    configuration: Configuration,
    roster: Arc<Roster>,
    leader: Option<NodeId>,
    /// The entry ID of the Raft configuration at the last call to `sync`.
    last: EntryId,
    /// The first member that has called an empty node whose flags name no other.
    finder: Option<NodeId>,
    is_outdated: bool,
    /// The members at whose address a node of another deployment has last answered.
    displaced: BTreeSet<NodeId>,
    moved: BTreeMap<NodeId, Addresses>,
    has_logged_second_cluster: bool,
}

impl Members {
    pub(crate) fn new(id: NodeId, addresses: Addresses, book: AddressBook) -> Self {
        Self {
            book,
            own: Caller {
                version_floor: Default::default(),
                id,
                cluster: None,
                is_reconfigured: false,
                addresses,
                incarnation: None,
                recipient_incarnation: 0,
                standing: Standing::default(),
            },
            configuration: Configuration::bootstrap([]),
            roster: Arc::default(),
            leader: None,
            last: EntryId::default(),
            finder: None,
            is_outdated: true,
            displaced: BTreeSet::new(),
            moved: BTreeMap::new(),
            has_logged_second_cluster: false,
        }
    }

    /// Publishes any change of members or addresses. Returns whether they changed in the replica.
    pub(super) fn sync(
        &mut self,
        replica: &mut Replica,
        view: &mut ClusterView,
        transport: &mut Transport,
        shared: &NodeShared,
    ) -> bool {
        let last = replica.raft().configuration_stamp();
        let is_same_log = std::mem::replace(&mut self.last, last) == last;
        let is_current = Arc::ptr_eq(&self.roster, replica.roster())
            && (self.leader, self.own.cluster) == (replica.raft().leader(), view.identity())
            && self.own.incarnation == replica.claimed_incarnation()
            && replica.timeline().guard.still_has(&self.own.standing)
            && self.own.version_floor == replica.timeline().version_floor
            && (is_same_log || self.configuration == *replica.raft().configuration());
        if std::mem::take(&mut self.is_outdated) || !is_current {
            replica.handle(Input::Advertise(self.own.addresses.clone()));
            self.follow(replica, view.identity());
            transport.set_incarnations(replica.incarnation(), &self.roster);
        }
        if self.book.take_changed() {
            let (caller, routes) = (Some(self.own.clone()), self.book.routes());
            let (incarnations, mut fenced) =
                (self.roster.incarnations(), self.roster.fenced.clone());
            let shard = self.own.standing.timeline.as_ref().and_then(|it| it.shard);
            let record = replica.timeline_view().reshard;
            fenced.extend(record.iter().flat_map(|it| switch::counterparts(it, shard)));
            let is_candidate = self.own.standing.state.is_candidate();
            fenced.retain(|_| !is_candidate || replica.timeline().guard.is_taking_over());
            let contacts = Contacts { caller, routes, incarnations, fenced };
            transport.set_peers(contacts.endpoints());
            shared.contacts.send_replace(contacts);
            let Configuration { learners, outgoing, .. } = &self.configuration;
            shared.sentinels.set_learners(learners.clone());
            shared.subscriptions.set_learners(learners - outgoing);
            let sites = self.sites();
            shared.sites.send_if_modified(|known| std::mem::replace(known, sites) != *known);
            let (published, members) = (Arc::clone(&view.current()), self.for_clients());
            withhold_new_members(&published, &members, shared);
            view.set_members(replica.raft(), members);
        }
        !is_current
    }

    fn follow(&mut self, replica: &Replica, cluster: Option<ClusterId>) {
        let configuration = replica.raft().configuration();
        if *configuration != self.configuration && replica.roster().is_reconfigured {
            log_members(configuration);
        }
        self.configuration.clone_from(configuration);
        (self.roster, self.leader) = (Arc::clone(replica.roster()), replica.raft().leader());
        (self.own.cluster, self.own.is_reconfigured) = (cluster, self.roster.is_reconfigured);
        self.own.incarnation = replica.claimed_incarnation();
        self.own.standing = replica.timeline().guard.standing_with_seats(&replica.timeline_view());
        self.own.version_floor = replica.timeline().version_floor;
        let mut peers = configuration.members();
        peers.extend(self.finder.filter(|_| configuration.cluster.is_none()));
        // A lagging log may not list the leader yet.
        peers.extend(self.leader);
        peers.remove(&self.own.id);
        self.book.set_peers(&peers, &self.roster);
    }

    fn sites(&self) -> Sites {
        let Self { roster, configuration, .. } = self;
        let ids = roster.members.keys().copied();
        Sites {
            labels: ids.clone().filter_map(|id| Some((id, roster.site(id)?))).collect(),
            standby: ids.filter(|id| roster.is_standby(*id, configuration)).collect(),
        }
    }

    /// Returns the members by id, with this node, and with a leader whose address is known.
    fn for_clients(&self) -> Vec<Member> {
        let ids = self.configuration.members();
        let peers = self.book.addresses().filter(|(id, at)| ids.contains(id) || is_known(at));
        // This node's wildcard stays, so that each client sees the address that it connected to.
        let own = Addresses { grpc: String::new(), ..self.own.addresses.clone() };
        let is_offered = |id, at: &Addresses| is_known(at) && !self.displaced.contains(&id);
        let mut members: Vec<_> = peers
            .map(|(id, at)| {
                to_member(id, &if is_offered(id, &at) { at } else { Addresses::default() })
            })
            .chain([to_member(self.own.id, &own)])
            .collect();
        members.sort_by_key(|member| member.id);
        members
    }

    pub(super) fn set_own_grpc(&mut self, address: String) {
        info!(address, "advertising this gRPC address; --advertise-host overrides it");
        (self.own.addresses.grpc, self.is_outdated) = (address, true);
    }

    pub(super) fn add_hint(&mut self, peer: NodeId, addresses: Addresses) {
        self.book.add_hint(peer, addresses);
    }

    pub(super) fn set_fallback(&mut self, peer: NodeId, address: &str) {
        self.book.set_fallback(peer, address);
    }

    fn is_foreign(&self, cluster: Option<ClusterId>) -> bool {
        cluster.zip(self.own.cluster).is_some_and(|(theirs, ours)| theirs != ours)
    }

    fn is_ours(&self, cluster: Option<ClusterId>) -> bool {
        cluster.is_some() && cluster == self.own.cluster
    }

    fn is_removed(&self, id: NodeId, incarnation: Incarnation) -> bool {
        incarnation < self.roster.incarnation(id)
    }

    /// Tells the replica what a poll shows about this node's membership.
    pub(super) fn note_caller(&mut self, caller: &Caller, replica: &mut Replica) {
        if self.is_foreign(caller.cluster) || caller.cluster.is_none() || !caller.is_reconfigured {
            return;
        }
        if replica.raft().is_blank() {
            warn!(
                peer = %caller.id,
                "the data directory is empty, but this node is a member; rejoining"
            );
            replica.note_established();
            // The transport of a node without peers accepts no leader.
            if self.configuration.members().len() == 1 {
                (self.finder, self.is_outdated) = (Some(caller.id), true);
                self.book.add_hint(caller.id, caller.addresses.clone());
            }
        }
        if !caller.standing.state.is_replaced() {
            replica.handle(Input::Incarnation(caller.id, caller.recipient_incarnation));
        }
    }

    /// Answers a poll, and takes the caller's addresses as a hint.
    pub(super) fn answer_poll(&mut self, caller: Option<&Caller>, replica: &Replica) -> NodeReport {
        let report = match caller {
            Some(caller) if self.is_foreign(caller.cluster) => {
                self.log_second_cluster(caller);
                let theirs = caller.standing.timeline.as_ref();
                if theirs.is_some_and(|it| replica.timeline().guard.is_related(it))
                    && let Some(former) = self.roster.former(caller.id)
                {
                    self.moved.insert(caller.id, caller.addresses.or(&former.addresses));
                }
                replica.report()
            }
            Some(&Caller { id, cluster, ref addresses, incarnation, .. }) => {
                if self.is_ours(cluster) && !self.is_removed(id, incarnation.unwrap_or(0)) {
                    self.book.add_hint(id, addresses.clone());
                }
                replica.report_for(id, incarnation)
            }
            None => replica.report(),
        };
        // Founders know each other from their flags.
        let hints = self.book.unlogged().filter(|_| self.own.is_reconfigured).collect();
        let guard = &replica.timeline().guard;
        let seats = caller.map(|caller| guard.rivals_of(&caller.peer())).unwrap_or_default();
        let standing = guard.standing(&replica.timeline_view());
        let standing = Some(Standing { seats, ..standing });
        let (node, cluster, incarnation) = (self.own.id, self.own.cluster, replica.incarnation());
        let version_floor = replica.timeline().version_floor;
        let found_index = guard.found_index(&replica.timeline_view());
        NodeReport {
            node,
            cluster,
            incarnation,
            report,
            hints,
            standing,
            version_floor,
            found_index,
        }
    }

    /// Hides a member from clients while another deployment answers at its address.
    pub(super) fn check_deployment(
        &mut self,
        peer: NodeId,
        answer: &NodeReport,
        replica: &Replica,
    ) {
        let theirs = answer.standing.as_ref().and_then(|it| it.timeline.as_ref());
        let is_related = theirs.is_some_and(|it| replica.timeline().guard.is_related(it));
        self.is_outdated |= match self.is_foreign(answer.cluster) && !is_related {
            true => self.displaced.insert(peer),
            false => self.displaced.remove(&peer),
        };
    }

    /// Returns the result of a poll for the replica. The answer of another node, or of a removed
    /// incarnation, counts as none.
    pub(super) fn check_poll(&mut self, peer: NodeId, address: &str, result: PollResult) -> Polled {
        let (is_verified, polled) = match result {
            Ok(answer) if self.is_removed(peer, answer.incarnation) => (false, Polled::Unreachable),
            Ok(answer) if answer.node == peer && !self.is_foreign(answer.cluster) => {
                let (is_verified, own) = (self.is_ours(answer.cluster), self.own.id);
                for (id, at) in answer.hints.into_iter().filter(|(id, _)| is_verified && *id != own)
                {
                    self.book.add_hint(id, at);
                }
                (is_verified, Polled::Report(answer.report))
            }
            Ok(_) => (false, Polled::Unreachable),
            Err(polled) => (false, *polled),
        };
        let answer = match &polled {
            Polled::Report(report) if is_verified => Answer::Verified(&report.addresses),
            Polled::Report(report) => Answer::Plausible(&report.addresses),
            Polled::NoReport | Polled::Unreachable => Answer::Failed,
        };
        let is_answer = self.book.record_poll(peer, address, answer);
        if is_answer || matches!(polled, Polled::NoReport) { polled } else { Polled::Unreachable }
    }

    /// Returns the replica's view of the members, with the addresses to which clients are sent.
    pub(super) fn status(&self, replica: &Replica) -> ClusterStatus {
        let mut status = replica.cluster_status();
        status.cluster = self.own.cluster.map(|id| id.to_string());
        for (id, at) in self.book.addresses().chain([(self.own.id, self.own.addresses.clone())]) {
            if let Some(row) = status.members.iter_mut().find(|row| row.id == id.as_str()) {
                let is_logged = id != self.own.id && !row.addresses.grpc.is_empty();
                let grpc = if is_logged { &row.addresses.grpc } else { &at.grpc };
                row.addresses = from_member(&to_member(id, &at), grpc.clone());
            }
        }
        status
    }

    /// Returns the addresses from which a member of the replaced cluster has last called.
    pub(super) fn moved(&self, id: NodeId) -> Option<&Addresses> {
        self.moved.get(&id)
    }

    /// A restored or recovered cluster counts as reconfigured, so it ignores its old members.
    fn log_second_cluster(&mut self, caller: &Caller) {
        if caller.is_reconfigured
            && !self.own.is_reconfigured
            && self.configuration.cluster.is_some()
            && !std::mem::replace(&mut self.has_logged_second_cluster, true)
        {
            error!(
                peer = %caller.id,
                "another cluster lists this node as a member; if this node lost its data, it has \
                 founded a second cluster: stop it, move its data directory away and start it \
                 with --join"
            );
        }
    }
}

/// Without a gRPC address, a peer's wildcard client addresses cannot be resolved.
fn is_known(addresses: &Addresses) -> bool {
    !addresses.grpc.is_empty()
}

fn log_members(Configuration { voters, outgoing, learners, .. }: &Configuration) {
    let names = |ids: &BTreeSet<NodeId>| {
        (!ids.is_empty()).then(|| ids.iter().map(NodeId::as_str).collect::<Vec<_>>().join(","))
    };
    let (voters, old_voters, learners) = (names(voters), names(outgoing), names(learners));
    info!(voters, old_voters, learners, "cluster membership");
}
