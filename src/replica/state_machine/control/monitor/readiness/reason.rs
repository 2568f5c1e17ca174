//! The reasons why a node is not ready: their codes, and their messages with the next step.
//!
//! Reports carry the codes between releases, so the functions here classify them as text. Anyone
//! can read the messages from `/readyz`, so they name no address or path.

use raftkv_storage::health::NotReady;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::types::NodeId;

use crate::state_machine::peers::report::DiskState;

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Reason {
    #[error("this node was removed from the cluster; disable its service and delete its data")]
    Removed,
    #[error("this node is shutting down; use another node")]
    Stopping,
    #[error(
        "this node's keyspace differs from the majority's; stop the node, move its data directory \
         away and start it again"
    )]
    Diverged,
    #[error(
        "this learner cannot hold the data, and receives none; restart it with more memory \
         (--node-memory, --maxmemory), or delete keys"
    )]
    LearnerTooSmall,
    #[error("the disk hangs: a log write timed out; check the disk, or replace this node")]
    DiskHung,
    #[error("the disk is full, so this node cannot store writes; free space or enlarge the volume")]
    DiskFull,
    #[error(
        "the log cannot grow, because snapshots fail or the disk does not keep up; see this \
         node's log, and check the free space and the load of its disk"
    )]
    DiskOverloaded,
    #[error(
        "the node is catching up from the leader, and does not vote yet; wait, and check that a \
         majority of the other voters runs"
    )]
    Recovering,
    #[error("{0}")]
    Copied(String),
    #[error(
        "this cluster was restored or recovered, and the nodes in its flags have not joined it or \
         serve another one; 'raftkv cluster status' and the alarms in /status give the next step"
    )]
    AwaitingPeers,
    #[error(
        "this node is checking that no other site or cluster has taken over; if this lasts, see \
         the alarms in /status"
    )]
    AwaitingSites,
    #[error("{0}")]
    Halted(String),
    #[error("{0}")]
    FoundingHeld(String),
    #[error("{0}")]
    NoLeader(String),
    #[error("{}", .0.message)]
    Shard(NotReady),
    #[error("{0}")]
    NoQuorum(String),
    #[error("the leader, node {0}, cannot serve ({1}); see 'raftkv cluster status'")]
    LeaderNotReady(NodeId, String),
    #[error(
        "this node leads, but cannot commit writes; check the voters' disks and the network \
         between them, and see 'raftkv cluster status'"
    )]
    CommitStalled,
    #[error(
        "this node is behind the leader: it is fetching or applying entries or a snapshot; wait, \
         and if this lasts check its disk, its CPU and its link to the leader"
    )]
    CatchingUp,
    #[error(
        "this node has applied feature level {0}, and serves from level {previous}; wait until a \
         voter of this release leads, which raises the level by itself",
        previous = FeatureLevel::PREVIOUS
    )]
    OldLevel(FeatureLevel),
    #[error(
        "this node cannot forward requests to the leader, node {0}; check that it can connect to \
         that node's gRPC port"
    )]
    LeaderUnreachable(NodeId),
    #[error(
        "the client address of the leader, node {0}, is unknown; check that this node can connect \
         to its gRPC port, or set --http-peers"
    )]
    LeaderAddressUnknown(NodeId),
    #[error(
        "this node has joined, but does not vote yet; the leader promotes it once it keeps up and \
         a majority of the voters is healthy"
    )]
    AwaitingPromotion,
    #[error("the node has not confirmed the cluster's users yet, and refuses logins; wait")]
    Locked,
}

impl Reason {
    pub(super) fn of_disk(disk: DiskState) -> Option<Self> {
        match disk {
            DiskState::Healthy => None,
            DiskState::Full => Some(Self::DiskFull),
            DiskState::Hung => Some(Self::DiskHung),
            DiskState::Overloaded => Some(Self::DiskOverloaded),
        }
    }

    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::Removed => "removed",
            Self::Stopping => "stopping",
            Self::Diverged => "diverged",
            Self::LearnerTooSmall => "learner_too_small",
            Self::DiskHung => "disk_hung",
            Self::DiskFull => "disk_full",
            Self::DiskOverloaded => "disk_overloaded",
            Self::Recovering | Self::Copied(_) => "recovering",
            Self::AwaitingPeers | Self::AwaitingSites => "awaiting_peers",
            Self::Halted(_) => "apply_halted",
            Self::FoundingHeld(_) => "founding_held",
            Self::NoLeader(_) | Self::LeaderAddressUnknown(_) => "no_leader",
            Self::NoQuorum(_) => "no_quorum",
            Self::LeaderNotReady(..) => "leader_not_ready",
            Self::CommitStalled => "commit_stalled",
            Self::CatchingUp | Self::OldLevel(_) => "catching_up",
            Self::LeaderUnreachable(_) => "leader_unreachable",
            Self::AwaitingPromotion => "awaiting_promotion",
            Self::Locked => "loading",
            Self::Shard(hold) => hold.code,
        }
    }

    /// Returns whether a healthy node passes through this state after it has found a leader.
    pub(super) fn ends_by_itself(&self) -> bool {
        matches!(
            self,
            Self::LeaderNotReady(..)
                | Self::CatchingUp
                | Self::OldLevel(_)
                | Self::LeaderUnreachable(_)
                | Self::Locked
        )
    }
}

/// Returns whether the other nodes cannot serve while their leader has this code. A leader that
/// stops transfers leadership first, and logins on the leader do not matter to them.
pub(super) fn stops_followers(code: &str) -> bool {
    !matches!(code, "stopping" | "loading")
}

/// Returns whether a voter with this code could still take a failed voter's place in a quorum.
pub(super) fn leaves_voter_fit(code: &str) -> bool {
    matches!(code, "no_quorum" | "leader_not_ready" | "leader_unreachable" | "loading")
        || matches!(code, "awaiting_shards" | "shard_conflict")
}

/// Returns whether a node with this code is on its way to becoming a full member.
pub(crate) fn is_catching_up(code: &str) -> bool {
    matches!(code, "recovering" | "catching_up" | "awaiting_promotion")
}
