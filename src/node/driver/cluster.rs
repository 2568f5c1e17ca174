//! The cluster view published to the frontends: role, leader, cluster id, addresses and liveness.
//!
//! Only the leader knows which members are live. Its heartbeats list the unresponsive ones, so
//! every node gives clients the same answer. A new leader assumes that all members are live, except
//! a previous leader whose stream has ended. Some clients contact only the nodes that they are
//! shown, so a failed node must not be listed as a follower.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_frontends::{Cluster, Member, Role};
use raftkv_raft as raft;
use raftkv_raft::Raft;
use raftkv_storage::types::{ClusterId, NodeId, Term};
use raftkv_transport::Transport;
use raftkv_types::small_map::SmallMap;
use tokio::sync::watch;
use tracing::{error, info};

use super::fatal::Fatal;
use crate::disk::Disk;

#[derive(Debug)]
pub(crate) struct ClusterView {
    published: watch::Sender<Arc<Cluster>>,
    /// The members and their client addresses. Liveness is added when they are published.
    members: Vec<Member>,
    transport: Transport,
    /// The cluster id, from the data directory or the committed log.
    identity: Option<ClusterId>,
    /// The cluster ids of peers that rejected this node as a member of another cluster.
    foreign: SmallMap<NodeId, ClusterId>,
    /// The members that the leader last reported as unresponsive.
    silent: BTreeSet<NodeId>,
    /// The leader whose stream has ended, until it or its successor is heard from.
    lost_leader: Option<NodeId>,
    /// While the timeline refuses clients, they are shown no leader.
    is_suspended: bool,
    /// The role, term and leader that Raft had at the last publication.
    seen: Option<(raft::Role, Term, Option<NodeId>)>,
}

impl ClusterView {
    pub(crate) fn new(published: watch::Sender<Arc<Cluster>>, transport: Transport) -> Self {
        let identity = published.borrow().cluster;
        Self {
            published,
            members: Vec::new(),
            transport,
            identity,
            foreign: SmallMap::new(),
            silent: BTreeSet::new(),
            lost_leader: None,
            is_suspended: false,
            seen: None,
        }
    }

    /// Returns the published state. Drop the reference before publishing again.
    pub(super) fn current(&self) -> watch::Ref<'_, Arc<Cluster>> {
        self.published.borrow()
    }

    pub(super) fn set_loaded(&self) {
        self.published.send_modify(|cluster| Arc::make_mut(cluster).loading = false);
    }

    pub(super) fn identity(&self) -> Option<ClusterId> {
        self.identity
    }

    /// Publishes new members or addresses. `members` is ordered by id and includes this node.
    pub(super) fn set_members(&mut self, raft: &Raft, members: Vec<Member>) {
        self.foreign.retain(|id, _| members.iter().any(|member| member.id == *id));
        self.members = members;
        self.publish(raft);
    }

    /// Returns the leader, unless this node knows nothing of it but its id.
    fn leader(&self, raft: &Raft) -> Option<NodeId> {
        let leader = raft.leader().filter(|_| !self.is_suspended);
        leader.filter(|id| self.members.iter().any(|member| member.id == *id))
    }

    fn role(&self, raft: &Raft) -> Role {
        if self.is_suspended { Role::Follower } else { role(raft.role()) }
    }

    /// Forces a change to be published before this iteration's replies. Otherwise a suspended
    /// leader would redirect clients to itself.
    pub(super) fn set_suspended(&mut self, is_suspended: bool) {
        self.seen.take_if(|_| self.is_suspended != is_suspended);
        self.is_suspended = is_suspended;
    }

    /// Records that a message from `peer` has arrived.
    pub(super) fn heard_from(&mut self, peer: NodeId) {
        self.lost_leader = self.lost_leader.filter(|lost_leader| *lost_leader != peer);
        self.foreign.remove(&peer);
    }

    /// Logs and publishes a change of role, term, leader or cluster. Returns whether there was one.
    pub(super) fn publish_if_changed(&mut self, raft: &Raft, disk: &Disk) -> bool {
        let cluster = raft.committed_configuration().cluster.or(self.identity);
        if self.seen == Some((raft.role(), raft.term(), raft.leader())) && self.identity == cluster
        {
            return false;
        }
        if let Some(cluster) = cluster.filter(|_| self.identity != cluster) {
            self.identity = Some(cluster);
            self.transport.set_cluster(cluster);
            disk.set_cluster(cluster);
        }
        self.publish(raft);
        true
    }

    /// Adopts a list of unresponsive members, if it comes from the current leader.
    pub(super) fn handle_silent(
        &mut self,
        raft: &Raft,
        from: NodeId,
        term: Term,
        members: BTreeSet<NodeId>,
    ) {
        if (raft.leader(), raft.term()) == (Some(from), term) {
            // The list also covers the previous leader.
            if self.lost_leader.take().is_some() || members != self.silent {
                self.set_silent(members);
                self.publish(raft);
            }
        }
    }

    /// Records the end of a leader's stream, unless another leader is already known.
    pub(super) fn handle_stream_ended(&mut self, raft: &Raft, leader: NodeId) {
        if raft.leader().is_none_or(|now| now == leader) {
            self.lost_leader = Some(leader);
        }
    }

    fn set_silent(&mut self, members: BTreeSet<NodeId>) {
        if members != self.silent {
            self.transport.set_silent(members.clone());
            self.silent = members;
        }
    }

    /// Recomputes the view, and publishes it if it has changed.
    pub(super) fn publish(&mut self, raft: &Raft) {
        self.seen = Some((raft.role(), raft.term(), raft.leader()));
        let (role, term, leader) = (self.role(raft), raft.term(), self.leader(raft));
        if role == Role::Leader {
            let ids = self.members.iter().map(|member| member.id);
            let is_silent = |id: &NodeId| {
                raft.peer(*id).is_some_and(|peer| !peer.active) || self.is_lost_leader(raft, *id)
            };
            let silent = ids.filter(is_silent).collect();
            self.set_silent(silent);
        }
        for at in 0..self.members.len() {
            let id = self.members[at].id;
            // Without a leader, a follower keeps using the last leader's list.
            let is_heard = id == raft.id() || Some(id) == leader;
            let is_silent = self.silent.contains(&id) || self.is_lost_leader(raft, id);
            self.members[at].live = is_heard || !is_silent;
        }
        let cluster = self.identity;
        let mut deposed = false;
        self.published.send_if_modified(|known| {
            deposed = known.role == Role::Leader && role != Role::Leader;
            let mut new = Cluster { members: std::mem::take(&mut self.members), ..**known };
            (new.role, new.term, new.leader, new.cluster) = (role, term, leader, cluster);
            new.last_leader = leader.or(known.last_leader);
            if **known == new {
                self.members = new.members;
                return false;
            }
            self.members.clone_from(&new.members);
            if (known.role, known.term, known.leader) != (role, term, leader) {
                let leader = leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
                info!(role = role.as_str(), term, leader, "role");
            }
            *known = Arc::new(new);
            true
        });
        if deposed {
            self.transport.stop_snapshots();
        }
    }

    /// Returns whether `member` is a replaced leader whose stream has ended.
    pub(super) fn is_lost_leader(&self, raft: &Raft, member: NodeId) -> bool {
        let leader = raft.leader();
        self.lost_leader == Some(member) && leader.is_some_and(|leader| leader != member)
    }

    /// Fails if a majority of the peers, and at least two, belong to the same other cluster. A
    /// single such peer may itself be the misconfigured one. In a reconfigured cluster the log
    /// supplies the addresses, so foreign nodes there say nothing about this data directory. Nor do
    /// those behind a host name, whose DNS record may be stale.
    pub(super) fn handle_foreign(
        &mut self,
        peer: NodeId,
        theirs: ClusterId,
        is_reconfigured: bool,
    ) -> Result<(), Fatal> {
        if self.foreign.insert(peer, theirs) != Some(theirs) {
            error!(
                %peer, cluster = %theirs,
                "rejected by a peer that belongs to another cluster; check --grpc-peers and \
                 --data-dir on both nodes, and the peer's DNS record"
            );
        }
        let peers = self.published.borrow().members.len() - 1;
        let counts = |id: NodeId, cluster| cluster == theirs && !self.transport.uses_host_name(id);
        let agreeing = self.foreign.iter().filter(|(id, cluster)| counts(**id, **cluster)).count();
        match self.identity {
            Some(ours) if !is_reconfigured && agreeing >= 2 && agreeing > peers / 2 => {
                Err(Fatal::WrongCluster { ours, theirs })
            }
            _ => Ok(()),
        }
    }
}

fn role(role: raft::Role) -> Role {
    match role {
        raft::Role::Follower => Role::Follower,
        raft::Role::PreCandidate => Role::PreCandidate,
        raft::Role::Candidate => Role::Candidate,
        raft::Role::Leader => Role::Leader,
    }
}
