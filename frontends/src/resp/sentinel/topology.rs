//! The cluster in Sentinel's terms: a master, its replicas and the other sentinels.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::types::{NodeId, Term};

use crate::backend::Routing;
use crate::cluster::{Cluster, Member};

/// The facts about members that only Sentinel shows.
#[derive(Debug, Default)]
pub(super) struct Details {
    /// The Sentinel ports of the peers that have introduced themselves.
    pub(super) ports: BTreeMap<NodeId, Option<u16>>,
    /// Whether each peer is in forward mode, if it has said so.
    pub(super) forwards: BTreeMap<NodeId, Option<bool>>,
    pub(super) learners: BTreeSet<NodeId>,
}

impl Details {
    /// Returns whether a follower acts as a replica. A forwarding one calls itself a master, and
    /// one without a Sentinel port redirects reads. By default it is set up like this node.
    fn is_replica(&self, node: NodeId, own_routing: Routing) -> bool {
        let forwards = self.forwards.get(&node).copied().flatten();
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
    /// `local_host` is the address that the client connected to. It replaces wildcard addresses.
    pub(super) fn new(
        cluster: &Cluster,
        details: &Details,
        routing: Routing,
        local_host: &str,
    ) -> Self {
        let Details { ports, learners, .. } = details;
        let voters = cluster.members.iter().filter(|member| !learners.contains(&member.id));
        let instance = |mut member: Member| {
            member.replace_wildcard(local_host);
            let Member { id, resp_host, resp_port, live, .. } = member;
            let is_voter = !learners.contains(&id);
            Instance { node: id, host: resp_host, port: resp_port, is_down: !live, is_voter }
        };
        let addressed = cluster.members.iter().filter(|member| member.resp_port != 0);
        let members: Vec<_> = addressed.cloned().map(instance).collect();
        let sentinel =
            |on: &Instance| Some(Instance { port: (*ports.get(&on.node)?)?, ..on.clone() });
        let sentinels = members.iter().filter_map(sentinel).collect();
        let leader = cluster.leader.or(cluster.last_leader);
        let (mut masters, followers): (Vec<_>, _) =
            members.into_iter().partition(|member| Some(member.node) == leader);
        Self {
            node: cluster.node,
            epoch: cluster.term,
            quorum: voters.count() / 2 + 1,
            master: masters.pop().map(|last| Instance { is_down: !has_master(cluster), ..last }),
            voting_followers: followers.iter().filter(|it| it.is_voter && !it.is_down).count(),
            replicas: followers
                .into_iter()
                .filter(|it| details.is_replica(it.node, routing))
                .collect(),
            sentinels,
        }
    }

    pub(super) fn live_master(&self) -> Option<&Instance> {
        self.master.as_ref().filter(|master| !master.is_down)
    }
}

/// Returns whether the current leader and its address are known.
pub(super) fn has_master(cluster: &Cluster) -> bool {
    cluster.leader.and_then(|id| cluster.member(id)).is_some_and(|leader| leader.resp_port != 0)
}
