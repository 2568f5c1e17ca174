//! Forwarding protocol messages. The transport may lose, delay or reorder them, but must not
//! duplicate them.

use std::sync::Arc;

use raftkv_raft::Raft;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::types::Index;

use crate::state_machine::{Outcome, RequestId};

/// A message with its position in a link.
#[derive(Clone, Debug)]
pub struct Frame<M> {
    /// The link's ID, chosen by the follower.
    pub link: u64,
    /// Counts from zero in each direction.
    pub sequence: u64,
    /// The content.
    pub message: M,
}

/// Identifies one attempt at a request, among those of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag {
    /// The request.
    pub request: RequestId,
    /// Counts from zero.
    pub attempt: u32,
}

/// A message from a forwarding node.
#[derive(Clone, Debug)]
pub enum ToLeader {
    /// Opens a link or keeps it alive. A leader answers with [`ToFollower::Status`].
    Ping {
        /// Whether the sender wants entries and the commit index without delay.
        is_eager: bool,
        /// Whether a client of the sender is in WAIT.
        wants_progress: bool,
    },
    /// Executes a batch.
    Execute {
        /// Returned in the response.
        tag: Tag,
        /// Absent for reads.
        dedup_id: Option<DedupId>,
        /// The commands, shared with the sender's copy for retries.
        batch: Arc<Batch>,
    },
    /// Executes a blocking command.
    Block {
        /// Returned in the response.
        tag: Tag,
        /// The command.
        call: BlockedCall,
    },
    /// Cancels a blocking command, or a script that has not started. Its response is the
    /// acknowledgement.
    Cancel(Tag),
}

/// A message to a forwarding node.
#[derive(Clone, Debug)]
pub enum ToFollower {
    /// Answers a ping, or reports a change of progress.
    Status {
        /// The committed feature level.
        level: FeatureLevel,
        /// Present if the last ping asked for it.
        progress: Option<Progress>,
    },
    /// A blocking command has found nothing, and waits.
    Blocked {
        /// The attempt.
        tag: Tag,
        /// For XREAD, the call with `$` resolved. Retries must use it.
        pinned: Option<Call>,
    },
    /// Ends an attempt.
    Response {
        /// The attempt.
        tag: Tag,
        /// The sender's applied index, which covers the request's effects.
        applied: Index,
        /// The result.
        outcome: Outcome,
    },
    /// The link is unknown or has lost a frame. The follower must open a new one.
    Reset,
}

/// The leader's view of replication, for WAIT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The commit index.
    pub commit: Index,
    /// All members except the leader.
    pub followers: Vec<FollowerProgress>,
}

/// The replication progress of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerProgress {
    /// Whether it has responded within an election timeout.
    pub is_live: bool,
    /// The last index known to be on its disk.
    pub match_index: Index,
}

impl Progress {
    pub(super) fn of(raft: &Raft) -> Self {
        let peers = raft.status().peers.into_values();
        let followers = peers
            .map(|peer| FollowerProgress { is_live: peer.active, match_index: peer.match_index });
        Self { commit: raft.committed(), followers: followers.collect() }
    }
}
