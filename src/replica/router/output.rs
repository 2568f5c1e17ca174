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

/// The commands of a request.
#[derive(Debug)]
pub enum Work {
    Batch(Batch),
    /// A blocking command, and its origin as in [`Batch::origin`]. A job with such work starts with
    /// [`Router::start_blocking`](super::Router::start_blocking).
    Blocking(Box<BlockedCall>, u64),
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
    /// Runs an attempt on this node's replica. The caller may delay a batch, or refuse any work.
    /// [`Router::complete`](super::Router::complete) takes the outcome.
    Job(JobId, Work),
    /// Cancels a job, unless it has ended. It must not overtake a blocking [`Output::Job`].
    Unblock(JobId),
}
