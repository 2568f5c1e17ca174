//! What the frontends are told: role, leader, who lives, and the figures of the moment.
//!
//! Who lives is known to the leader alone. Its heartbeats say which members it has not heard from,
//! so that clients learn the same from every node. A new leader has heard from nobody yet: it takes
//! all for alive but the last leader, if that is why it was elected. Some clients ask whom they are
//! shown, and nobody else: a dead one must not be shown as a follower. What only an operator can
//! mend is said in the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_frontends::{Cluster, Lease, PeerStatus, Role, Status};
use raftkv_storage::types::{EntryId, NodeId, Term};

use super::Driver;
use crate::raft;
use crate::replica::LeaseReads;

impl Driver {
    /// Logs and publishes a change of role, term, leader or cluster.
    pub(super) fn note_changes(&mut self) {
        let raft = self.replica.raft();
        let now = self.cluster.borrow();
        let cluster = raft.committed_configuration().cluster.or(self.identity);
        let unchanged = now.role == role(raft.role())
            && now.term == raft.term()
            && now.leader == raft.leader()
            && now.cluster == cluster;
        if unchanged {
            return;
        }
        drop(now);
        if let Some(cluster) = cluster.filter(|_| self.identity != cluster) {
            self.identity = Some(cluster);
            self.transport.set_cluster(cluster);
            self.disk.set_cluster(cluster);
        }
        self.publish();
    }

    /// Takes in which members a leader has not heard from, unless it leads no more.
    pub(super) fn handle_silent(&mut self, from: NodeId, term: Term, members: BTreeSet<NodeId>) {
        let raft = self.replica.raft();
        if (raft.leader(), raft.term()) == (Some(from), term) {
            // The new leader knows of the old one what there is to know.
            self.gone = None;
            self.set_silent(members);
            self.publish();
        }
    }

    /// Takes note that a leader's stream has ended. Of one that has been replaced before, the new
    /// leader knows more.
    pub(super) fn note_gone(&mut self, leader: NodeId) {
        if self.replica.raft().leader().is_none_or(|now| now == leader) {
            self.gone = Some(leader);
        }
    }

    fn set_silent(&mut self, members: BTreeSet<NodeId>) {
        if members != self.silent {
            self.transport.set_silent(members.clone());
            self.silent = members;
        }
    }

    /// Publishes what the frontends should know, if it differs from what they know.
    pub(super) fn publish(&mut self) {
        let raft = self.replica.raft();
        let (role, term, leader) = (role(raft.role()), raft.term(), raft.leader());
        if role == Role::Leader {
            let members = self.cluster.borrow();
            let ids = members.members.iter().map(|member| member.id);
            let is_silent =
                |id: &NodeId| raft.peer(*id).is_some_and(|peer| !peer.active) || self.is_gone(*id);
            let silent = ids.filter(is_silent).collect();
            drop(members);
            self.set_silent(silent);
        }
        let cluster = self.identity;
        let mut deposed = false;
        self.cluster.send_if_modified(|known| {
            deposed = known.role == Role::Leader && role != Role::Leader;
            let mut new = Cluster::clone(known);
            (new.role, new.term, new.leader, new.cluster) = (role, term, leader, cluster);
            new.last_leader = leader.or(known.last_leader);
            for member in &mut new.members {
                // A follower hears of the others only through its leader. Without one it goes by
                // what the last one said.
                let is_heard = member.id == known.node || Some(member.id) == leader;
                let is_silent = self.silent.contains(&member.id) || self.is_gone(member.id);
                member.live = is_heard || !is_silent;
            }
            if **known == new {
                return false;
            }
            if (known.role, known.term, known.leader) != (role, term, leader) {
                let leader = leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
                tracing::info!(role = role.as_str(), term, leader, "role");
            }
            *known = Arc::new(new);
            true
        });
        if deposed {
            self.transport.stop_snapshots();
        }
    }

    /// Returns whether a member has led, its stream has ended, and another leads since.
    fn is_gone(&self, member: NodeId) -> bool {
        let leader = self.replica.raft().leader();
        self.gone == Some(member) && leader.is_some_and(|leader| leader != member)
    }

    fn lease(&self) -> Option<Lease> {
        let raft = self.replica.raft();
        let LeaseReads { answered, too_late } = self.replica.lease_reads();
        let lease = Lease { held: raft.has_lease(), reads: answered, reads_too_late: too_late };
        raft.options().lease_reads.then_some(lease)
    }

    pub(super) fn status(&self) -> Status {
        let raft = self.replica.status();
        let view = self.replica.view();
        let cluster = self.cluster.borrow();
        let peers = cluster.members.iter().filter(|member| member.id != cluster.node);
        let peers = peers.map(|member| {
            let progress = raft.peers.get(&member.id);
            let match_index = progress.map(|progress| progress.match_index);
            PeerStatus {
                id: member.id,
                live: progress
                    .map_or(member.live, |progress| progress.active && !self.is_gone(member.id)),
                match_index,
                behind: match_index.map(|index| raft.last.index.saturating_sub(index)),
                state: progress.map(|progress| progress.state.as_str()),
            }
        });
        Status {
            commit_index: raft.commit,
            applied_index: raft.applied,
            last_log_index: raft.last.index,
            snapshot_index: raft.snapshot.index,
            log_bytes: self.replica.raft().bytes_above_snapshot(),
            recovering: raft.recovering,
            lease: self.lease(),
            unsaved_changes: self.snapshots.unsaved_changes(&view),
            keys: view.len(),
            expiring_keys: view.expiring(),
            peers: peers.collect(),
            digest: None,
        }
    }

    /// Says, once, that an entry of the leader cannot be applied here. It is sent for ever.
    pub(super) fn report_refused(&mut self, refused: Option<EntryId>) {
        let Some(entry) = refused else { return };
        if self.refused.replace(entry) != Some(entry) {
            tracing::error!(
                %entry,
                "the leader has an entry that this node cannot apply: start all nodes with the \
                 same version and the same --max-value-bytes"
            );
        }
    }

    /// Says, once, that a follower no longer has what it acknowledged.
    pub(super) fn report_lost(&mut self) {
        let raft = self.replica.raft();
        for member in &self.cluster.borrow().members {
            let state = raft.peer(member.id).map(|peer| peer.state);
            let lost = state == Some(raft::ProgressState::Lost);
            if lost && self.lost.insert(member.id) {
                tracing::error!(
                    peer = %member.id,
                    "the peer has lost entries that it acknowledged; if it runs an older release \
                     it cannot catch up by itself: update its binary"
                );
            } else if !lost {
                self.lost.remove(&member.id);
            }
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
