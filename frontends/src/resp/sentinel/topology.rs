//! The cluster in Sentinel's terms: a master, its replicas and the other sentinels.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::types::{NodeId, Term};

use crate::backend::Routing;
use crate::backend::topology::GroupView;
use crate::cluster::{Cluster, Member};

/// The facts about members that only Sentinel shows.
#[derive(Debug, Default)]
pub(super) struct Details {
    /// The Sentinel ports of the peers that have introduced themselves.
    pub(super) ports: BTreeMap<NodeId, Option<u16>>,
    /// Whether each peer is in forward mode, if it has said so.
    pub(super) forwards: BTreeMap<NodeId, bool>,
    pub(super) learners: BTreeSet<NodeId>,
}

impl Details {
    /// Returns whether to list a follower as a replica: not in forward mode, where it reports
    /// itself as a master, nor without a Sentinel port, where it redirects reads. A follower whose
    /// mode is unknown is assumed to have this node's.
    fn is_replica(&self, node: NodeId, own_routing: Routing) -> bool {
        let forwards = self.forwards.get(&node).copied();
        !forwards.unwrap_or(own_routing == Routing::Forward) && self.ports.get(&node) != Some(&None)
    }
}

/// A server that clients can connect to.
#[derive(Clone, Debug)]
pub(super) struct Instance {
    pub(super) node: NodeId,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) is_down: bool,
    pub(super) is_voter: bool,
}

impl Instance {
    /// Returns `host:port`, which is also the name of a replica.
    pub(super) fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// One node's view of the members whose addresses it knows.
#[derive(Debug)]
pub(super) struct Topology {
    pub(super) node: NodeId,
    pub(super) epoch: Term,
    pub(super) quorum: usize,
    /// The followers that are up and vote.
    pub(super) voting_followers: usize,
    /// The leader, or else the last leader, which then counts as down.
    pub(super) master: Option<Instance>,
    pub(super) replicas: Vec<Instance>,
    /// The Sentinel listeners of the other nodes.
    pub(super) sentinels: Vec<Instance>,
}

impl Topology {
    pub(super) fn new(group: &GroupView, details: &Details, routing: Routing) -> Self {
        let (Details { ports, learners, .. }, cluster) = (details, &group.cluster);
        let is_voter = |member: &Member| !learners.contains(&member.id);
        let instance = |member: &Member, port, is_up: bool| {
            let (node, host) = (member.id, member.resp_host.clone());
            Instance { node, host, port, is_down: !is_up, is_voter: is_voter(member) }
        };
        let master = group.latest_leader();
        let followers = || group.members().filter(move |it| Some(*it) != master);
        let replicas = followers().filter(|it| details.is_replica(it.id, routing));
        // A node that serves no data still works as a sentinel.
        let sentinel = |on: &Member| Some(instance(on, (*ports.get(&on.id)?)?, on.live));
        Self {
            node: cluster.node,
            epoch: cluster.term,
            quorum: cluster.members.iter().filter(|it| is_voter(it)).count() / 2 + 1,
            master: master.map(|it| instance(it, it.resp_port, group.leader().is_some())),
            voting_followers: followers().filter(|it| is_voter(it) && it.live).count(),
            replicas: replicas
                .map(|it| instance(it, it.resp_port, it.live && group.serves(it)))
                .collect(),
            sentinels: group.members().filter_map(sentinel).collect(),
        }
    }

    pub(super) fn live_master(&self) -> Option<&Instance> {
        self.master.as_ref().filter(|master| !master.is_down)
    }
}

/// Returns whether the current leader and its address are known.
pub(super) fn has_master(cluster: &Cluster) -> bool {
    cluster.addressed_leader().is_some()
}
