//! Requests to the event loop, from the frontends and from the router, and their timeout.

use std::time::Duration;

use raftkv_frontends::backend::{NodeStatus, SiteState};
use raftkv_frontends::console::NodeState;
use raftkv_frontends::{AdminAction, Error, Followers, Unavailable};
use raftkv_replica::router::JobId;
use raftkv_replica::{Outcome, Replica};
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::members::{Addresses, ClusterStatus, MemberRequest};
use raftkv_storage::types::NodeId;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::responder::Responder;
use crate::backup::Frozen;

/// How long an admitted request may wait for its outcome. A leader without a quorum steps down much
/// sooner, so reaching this timeout points to a hung or full disk.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the error for a request that timed out. A write may still commit. A read on the leader
/// would have failed with the loss of leadership, so it is waiting behind earlier requests.
pub(crate) fn timeout_error(is_write: bool, is_leader: bool) -> Error {
    match (is_write, is_leader) {
        (true, _) => Error::Unknown,
        (false, true) => Error::Unavailable(Unavailable::Busy),
        (false, false) => Error::NoLeader,
    }
}

#[derive(Debug)]
pub(crate) enum Request {
    /// Execute a batch of commands.
    Execute {
        batch: Batch,
        reply: Responder,
        /// Counts a local batch against the limit on in-flight bytes until it is answered.
        permit: Option<OwnedSemaphorePermit>,
    },
    /// Execute a blocking command, such as BLPOP.
    Block(Box<BlockingRequest>),
    /// Cancel a blocking command. An attempt that is already in flight still completes.
    Unblock(Ticket),
    /// Execute an administrative action.
    Administer {
        action: AdminAction,
        reply: oneshot::Sender<Outcome>,
    },
    /// Change the members or the leader.
    ChangeMembers {
        request: Box<MemberRequest>,
        reply: oneshot::Sender<Outcome>,
    },
    /// Subscribe to the followers' replication progress.
    WatchFollowers {
        reply: oneshot::Sender<Followers>,
    },
    Control(Control),
}

impl Request {
    /// Splits a merged request into one per client, if they must now run separately. See
    /// [`Replica::unmerge`].
    pub(crate) fn unmerge(&mut self, replica: &Replica) -> Option<Vec<Self>> {
        let Self::Execute { batch, reply: Responder::Slots(recipients, _), .. } = self else {
            return None;
        };
        let batches = (recipients.len() > 1).then(|| replica.unmerge(batch))??;
        let request = |(batch, recipient)| Self::Execute {
            batch,
            reply: Responder::of_client(recipient),
            permit: None,
        };
        Some(batches.into_iter().zip(recipients.drain(..)).map(request).collect())
    }
}

/// A request about the node itself.
#[derive(Debug)]
pub(crate) enum Control {
    /// Return the node's status, optionally with the keyspace digest.
    Status { digest: bool, reply: oneshot::Sender<NodeStatus> },
    /// Return the applied state, for a backup.
    Freeze { reply: oneshot::Sender<Frozen> },
    /// Return the users after the whole log, if its unapplied entries change them.
    LoggedUsers { reply: oneshot::Sender<Option<Users>> },
    /// Return this node's view of the members.
    ClusterStatus { reply: oneshot::Sender<ClusterStatus> },
    /// Return the facts for the promotion of a site.
    SiteState { reply: oneshot::Sender<SiteState> },
    /// Return the state that the console shows.
    Inspect { reply: oneshot::Sender<NodeState> },
    /// Advertise this gRPC address, which was discovered after start-up.
    Advertise(String),
    /// Add a peer's addresses to the address book, as a hint.
    Hint(Box<(NodeId, Addresses)>),
    /// Transfer leadership before shutdown. `done` is dropped when the attempt ends.
    TransferLeadership { done: oneshot::Sender<()> },
}

#[derive(Debug)]
pub(crate) struct BlockingRequest {
    pub(crate) call: BlockedCall,
    pub(crate) origin: u64,
    /// Whether it goes through the router. A job never does.
    pub(crate) is_routed: bool,
    pub(crate) client: BlockedClient,
}

/// The sender of a blocking command.
#[derive(Debug)]
pub(crate) struct BlockedClient {
    pub(crate) ticket: Ticket,
    /// Signalled when the first attempt finds nothing. A job has none.
    pub(crate) blocked: Option<oneshot::Sender<()>>,
    pub(crate) reply: Responder,
    /// The working memory of the first attempt.
    pub(crate) reservation: Option<Reservation>,
}

/// Identifies a blocking command so that it can be cancelled. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ticket {
    Client(u64),
    Job(JobId),
}
