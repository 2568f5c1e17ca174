//! Errors of a client request as a whole. The replica returns them and the frontends encode them.
//!
//! Every error except [`Error::Unknown`] guarantees that the request was not executed.

use crate::types::NodeId;

/// The reason why a batch has no replies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Another node is the leader. The batch was not executed and can be sent there.
    #[error("not the leader")]
    NotLeader {
        /// The leader, which is a member of the cluster.
        leader: NodeId,
    },
    /// No leader is known. The batch was not executed and can be retried.
    #[error("no leader is known")]
    NoLeader,
    /// The node cannot accept the batch now. It was not executed.
    #[error("{0}")]
    Unavailable(Unavailable),
    /// Leadership was lost before the write committed. It may still commit, so a retry can
    /// execute it twice.
    #[error("the outcome of the write is unknown")]
    Unknown,
}

/// The reason why a node rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// The node is replaying its log.
    #[error("the node is loading its log")]
    Loading,
    /// The node is shutting down.
    #[error("the node is stopping")]
    Stopping,
    /// The request timed out in the queue.
    #[error("timed out waiting behind earlier requests")]
    Busy,
    /// The limit on uncommitted writes is reached.
    #[error("too many writes are in flight")]
    Overloaded,
    /// The disk is full; reads still work.
    #[error("no space left on the disk for the log; the node is read-only")]
    NoSpace,
    /// The batch exceeds the size limit of a log entry.
    #[error(
        "the request is too large for one log entry; \
             raise --max-value-bytes on every node"
    )]
    TooLarge,
}

/// Why a node does not serve its shard's slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardRefusal {
    /// The node or its group is starting.
    Waiting(String),
    /// The group contradicts another one, and needs an operator.
    Conflict(String),
}
