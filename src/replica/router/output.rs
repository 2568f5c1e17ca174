//! Router output: replies for clients, frames for peers and jobs for the local replica.

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::types::NodeId;

use super::message::{Frame, Progress, Tag, ToFollower, ToLeader};
use crate::state_machine::{Outcome, RequestId};

/// Identifies a job: one attempt that runs on this node's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    /// The peer and link of a forwarded request.
    pub(super) source: Option<(NodeId, u64)>,
    pub(super) tag: Tag,
}

impl JobId {
    /// Returns the request of which this job is an attempt, as its own node numbers it.
    #[must_use]
    pub fn request(&self) -> RequestId {
        self.tag.request
    }

    /// Returns the node that forwarded the request, or `None` for a client of this node.
    #[must_use]
    pub fn peer(self) -> Option<NodeId> {
        self.source.map(|(peer, _)| peer)
    }
}

/// An effect for the caller to perform, in order.
#[derive(Debug)]
pub enum Output {
    /// Ends a request of this node's client. Each request gets exactly one.
    Reply(RequestId, Outcome),
    /// A blocking request waits for data, or for a leader. Reported at most once.
    Blocked(RequestId),
    /// The leader's progress, while it is watched. Its commit index covers all earlier replies.
    Progress(Progress),
    /// Sends a frame on this node's stream to a peer.
    ToLeader(NodeId, Frame<ToLeader>),
    /// Sends a frame back on a peer's stream.
    ToFollower(NodeId, Frame<ToFollower>),
    /// Submits a batch to the replica. The caller may delay or refuse it.
    Execute {
        /// For [`Router::complete`](super::Router::complete).
        job: JobId,
        /// The commands.
        batch: Batch,
    },
    /// Submits a blocking command, with [`Router::start_blocking`](super::Router::start_blocking).
    /// The caller may refuse it.
    Block {
        /// For [`Router::complete`](super::Router::complete).
        job: JobId,
        /// The command.
        call: BlockedCall,
        /// See [`Batch::origin`].
        origin: u64,
    },
    /// Cancels a blocking job, unless it has ended. It must not overtake its [`Output::Block`].
    Unblock(JobId),
}
