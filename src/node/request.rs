//! Requests from the frontends to the event loop, and their timeout.

use std::time::Duration;

use raftkv_frontends::{AdminAction, ClientId, Error, Followers, Health, Status, Unavailable};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::waits::BlockedCall;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::replica::Outcome;

/// How long an admitted request may wait for its outcome. A leader without a quorum steps down much
/// sooner, so reaching this timeout points to a hung or full disk.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the error for a request that timed out. A write may still commit. A read on the leader
/// would have failed with the loss of leadership, so it is waiting behind earlier requests.
pub(super) fn timeout_error(is_write: bool, is_leader: bool) -> Error {
    match (is_write, is_leader) {
        (true, _) => Error::Unknown,
        (false, true) => Error::Unavailable(Unavailable::Busy),
        (false, false) => Error::NoLeader,
    }
}

#[derive(Debug)]
pub(super) enum Request {
    /// Execute a batch of commands.
    Execute {
        batch: Batch,
        client_id: ClientId,
        reply: oneshot::Sender<Outcome>,
        /// Counts the batch against the limit on in-flight bytes until it is answered.
        permit: OwnedSemaphorePermit,
    },
    /// Execute a blocking command, such as BLPOP.
    Block {
        ticket: Ticket,
        call: BlockedCall,
        client_id: ClientId,
        origin: u64,
        /// Signalled when the first attempt finds nothing and the client blocks.
        blocked: oneshot::Sender<()>,
        reply: oneshot::Sender<Outcome>,
    },
    /// Cancel a blocking command. An attempt that is already in flight still completes.
    Unblock { ticket: Ticket },
    /// Return the node's status, optionally with the keyspace digest.
    Status { digest: bool, reply: oneshot::Sender<Status> },
    /// Return the node's health.
    Health { reply: oneshot::Sender<Option<Health>> },
    /// Execute an administrative action.
    Administer { action: AdminAction, reply: oneshot::Sender<Outcome> },
    /// Transfer leadership before shutdown. `done` is dropped when the attempt ends.
    TransferLeadership { done: oneshot::Sender<()> },
    /// Subscribe to the followers' replication progress.
    WatchFollowers { reply: oneshot::Sender<Followers> },
}

/// Identifies a blocking command so that it can be cancelled. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(pub(super) u64);
