//! Cluster topology as one node sees it: members, their client addresses and the leader.

#[doc(hidden)]
pub mod availability;
#[doc(hidden)]
pub mod shards;
#[doc(hidden)]
pub mod sites;
pub(crate) mod status;
#[doc(hidden)]
pub mod successor;

use std::net::IpAddr;

use raftkv_storage::types::{ClusterId, NodeId, Term};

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

/// A member of the cluster, with its client addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub id: NodeId,
    /// Host of its RESP listener, without brackets for IPv6.
    pub resp_host: String,
    /// Port of its RESP listener; zero while the address is unknown.
    pub resp_port: u16,
    /// The base URL of its HTTP listener, without a trailing slash; empty while it is unknown.
    pub http_url: String,
    /// Whether it has responded to the leader recently, as last reported by the leader.
    pub live: bool,
}

impl Member {
    /// Replaces a wildcard address such as `0.0.0.0`, which clients cannot connect to, by `host`.
    pub fn replace_wildcard(&mut self, host: &str) {
        let is_wildcard = |host: &str| {
            host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
        };
        let host = host.trim_matches(['[', ']']);
        let host = if is_wildcard(host) { "localhost" } else { host };
        if is_wildcard(&self.resp_host) {
            host.clone_into(&mut self.resp_host);
        }
        if let Ok(url) = self.http_url.parse::<axum::http::Uri>()
            && let Some(wildcard) = url.host().filter(|host| is_wildcard(host))
        {
            let host = if host.contains(':') { &format!("[{host}]") } else { host };
            self.http_url = self.http_url.replacen(wildcard, host, 1);
        }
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
