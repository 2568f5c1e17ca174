//! Cluster topology as one node sees it: members, their client addresses and the leader.

pub mod activity;
pub mod availability;
pub mod memory_profile;
pub mod shards;
pub mod sites;
pub(crate) mod status;
pub mod successor;
pub mod verdict;

use raftkv_storage::types::{ClusterId, NodeId, Term};
pub use raftkv_support::routing::Member;

/// One node's view of the cluster. It changes rarely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node.
    pub node: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// The last known leader, which topology commands show during an election.
    pub last_leader: Option<NodeId>,
    /// Whether the node still replays its log.
    pub loading: bool,
    /// The cluster's identity, once known.
    pub cluster: Option<ClusterId>,
    /// All members, this one among them, ordered by id.
    pub members: Vec<Member>,
}

impl Cluster {
    /// Returns a member by its id.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the leader, if Redis clients can be sent to it.
    pub(crate) fn addressed_leader(&self) -> Option<&Member> {
        self.member(self.leader?).filter(|leader| leader.resp_port != 0)
    }
}

/// A node's Raft role (§5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Replicates a leader's log, or waits for a leader.
    Follower,
    /// Runs a pre-vote, to learn whether it could win an election.
    PreCandidate,
    /// Campaigns.
    Candidate,
    /// Leads.
    Leader,
}

impl Role {
    /// Returns the name in lower case with underscores.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre_candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}
