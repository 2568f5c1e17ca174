//! Raft status: read-only accessors for monitoring, tests and client redirects.

pub(crate) mod events;
mod idle;

use std::collections::BTreeMap;

use crate::membership::quorum::quorum_reached;
use crate::{
    Entry, EntryId, Index, NodeId, Options, Progress, ProgressState, Raft, RoleState, Term,
};

/// The role of a server: those of Figure 4, plus pre-candidate (thesis §9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Answers leaders and candidates.
    Follower,
    /// Requests pre-votes, without incrementing its term.
    PreCandidate,
    /// Requests votes in a new term.
    Candidate,
    /// Takes commands and replicates them.
    Leader,
}

/// A server's state between two turns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The server.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// The latest term it has seen.
    pub term: Term,
    /// The candidate that it has voted for in that term (`votedFor`).
    pub vote: Option<NodeId>,
    /// The leader of that term, if it is known.
    pub leader: Option<NodeId>,
    /// The last index known to be committed.
    pub commit: Index,
    /// The last index handed out to be applied.
    pub applied: Index,
    /// The last entry of the log.
    pub last: EntryId,
    /// The last index known to be durable here.
    pub persisted: Index,
    /// The last entry of the newest snapshot; zero without one.
    pub snapshot: EntryId,
    /// The bytes of log in memory.
    pub log_bytes: usize,
    /// The bytes of log that were applied since the newest snapshot.
    pub bytes_since_snapshot: usize,
    /// Whether it is recovering from log loss, and so neither votes nor campaigns.
    pub recovering: bool,
    /// On the leader, the replication progress of each other member; otherwise empty.
    pub peers: BTreeMap<NodeId, PeerStatus>,
}

/// The replication progress of one other member, as known to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The last index known to be durable there.
    pub match_index: Index,
    /// The next index to be sent.
    pub next_index: Index,
    /// Its replication state.
    pub state: ProgressState,
    /// Whether it was heard from within an election timeout.
    pub active: bool,
}

impl Raft {
    /// Returns a value that changes whenever [`Raft::configuration`] does.
    pub fn configuration_stamp(&self) -> EntryId {
        EntryId { index: self.configurations.last_index(), ..self.log.last() }
    }

    /// Returns the server's role.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.role {
            RoleState::Follower { .. } => Role::Follower,
            RoleState::PreCandidate { .. } => Role::PreCandidate,
            RoleState::Candidate { .. } => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// Returns the server's options.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the leader of the current term, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match self.role {
            RoleState::Follower { leader } => leader,
            RoleState::PreCandidate { .. } | RoleState::Candidate { .. } => None,
            RoleState::Leader(_) => Some(self.id),
        }
    }

    /// Returns the ticks until the election timer fires, and the timeout that it began with.
    /// Returns `None` on a leader, and on a server that may not campaign.
    #[must_use]
    pub fn election_timer(&self) -> Option<(u32, u32)> {
        let left = self.election_timeout.saturating_sub(self.election_elapsed);
        (self.role() != Role::Leader && self.may_lead()).then_some((left, self.election_timeout))
    }

    /// Returns the last index known to be committed.
    #[must_use]
    pub fn committed(&self) -> Index {
        self.commit_index
    }

    /// Returns the last entry of the log.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// Returns the entries that have not been handed out to be applied, committed or not.
    pub fn unapplied(&self) -> impl Iterator<Item = &Entry> {
        self.log.iter_from(self.applied_index + 1)
    }

    /// Returns the newest entries that are in memory, at most `count`, oldest first.
    pub fn tail(&self, count: u64) -> impl Iterator<Item = &Entry> {
        self.log.iter_from(self.log.last().index.saturating_sub(count) + 1)
    }

    /// Returns the last index handed out to be applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied_index
    }

    /// Returns the last index known to be durable here.
    pub fn persisted_index(&self) -> Index {
        self.persisted_index
    }

    /// Returns the last entry of the newest snapshot; zero without one.
    #[must_use]
    pub fn snapshot(&self) -> EntryId {
        self.snapshot
    }

    /// Returns whether this leader forms a quorum with its active followers in the Replicate state.
    /// If not, commits may have to wait, for example until a follower has installed a snapshot.
    #[must_use]
    pub fn has_replicating_quorum(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let is_replicating = |peer: &Progress| {
            peer.is_recently_active(&self.options) && peer.state() == ProgressState::Replicate
        };
        quorum_reached(self.configurations.in_force(), |id| {
            id == self.id || leader.peers.get(&id).is_some_and(is_replicating)
        })
    }

    /// Returns whether the voters that `is_included` accepts form a quorum.
    pub fn is_quorum(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        quorum_reached(self.configurations.in_force(), is_included)
    }

    /// Returns the bytes of all entries that the log has held since start-up or the last installed
    /// snapshot, except truncated ones. Compaction does not reduce it.
    #[must_use]
    pub fn total_log_bytes(&self) -> usize {
        self.log.total_bytes()
    }

    /// Returns the bytes of the entries that are in memory.
    pub fn log_bytes_in_memory(&self) -> usize {
        self.log.bytes()
    }

    /// Returns the bytes of log above the newest snapshot, applied or not.
    #[must_use]
    pub fn bytes_above_snapshot(&self) -> usize {
        self.log.bytes_above_snapshot()
    }

    /// Returns the bytes of the entries applied since the newest snapshot, which a new snapshot
    /// would cover.
    #[must_use]
    pub fn bytes_since_snapshot(&self) -> usize {
        self.applied_bytes
    }

    /// Returns another member's replication progress, if this server is the leader.
    #[must_use]
    pub fn peer(&self, id: NodeId) -> Option<PeerStatus> {
        let RoleState::Leader(leader) = &self.role else { return None };
        leader.peers.get(&id).map(|progress| self.peer_status(progress))
    }

    fn peer_status(&self, progress: &Progress) -> PeerStatus {
        let is_lost = progress.state() == ProgressState::Lost;
        PeerStatus {
            match_index: if is_lost { 0 } else { progress.match_index },
            next_index: progress.next_index,
            state: progress.state(),
            active: progress.is_recently_active(&self.options),
        }
    }

    /// Returns the server's status, including the progress of a leader's peers.
    #[must_use]
    pub fn status(&self) -> Status {
        let peers = match &self.role {
            RoleState::Leader(leader) => {
                leader.peers.iter().map(|(id, peer)| (*id, self.peer_status(peer))).collect()
            }
            _ => BTreeMap::new(),
        };
        Status {
            id: self.id,
            role: self.role(),
            term: self.term(),
            vote: self.hard_state.vote,
            leader: self.leader(),
            commit: self.commit_index,
            applied: self.applied_index,
            last: self.log.last(),
            persisted: self.persisted_index,
            snapshot: self.snapshot,
            log_bytes: self.log.bytes(),
            bytes_since_snapshot: self.applied_bytes,
            recovering: self.is_recovering(),
            peers,
        }
    }
}
