//! Replica output: the effects of one turn, that is, one iteration of the event loop.

use raftkv_storage::keyspace::Garbage;
use raftkv_storage::keyspace::changes::Change;

use super::outbox::{Outcome, RequestId};
use super::reads::HeavyReads;
use super::state_machine::Work;
use crate::raft::{Envelope, Write};

/// The effects of one event-loop iteration. Handle them in the order of
/// [`Ready`](crate::raft::Ready).
#[derive(Debug, Default)]
pub struct Turn {
    /// Messages to send at once.
    pub messages: Vec<Envelope>,
    /// State to make durable.
    pub write: Write,
    /// Messages to send after fsync, once `write` and all earlier writes are durable. A message
    /// addressed to this node is stepped back into the replica instead.
    pub promises: Vec<Envelope>,
    /// Blocking commands that found nothing and are now blocked.
    pub begun: Vec<RequestId>,
    /// Requests that ended.
    pub outcomes: Vec<(RequestId, Outcome)>,
    /// Confirmed, expensive reads to run on a worker thread.
    pub heavy: Vec<HeavyReads>,
    /// An expensive entry to apply on a worker thread. Pass the result to
    /// [`Replica::finish`](super::Replica::finish).
    pub work: Option<Work>,
    /// The changed keys, if they were recorded. Publish them before `outcomes`.
    pub changes: Vec<Change>,
    /// Large values to drop on a worker thread.
    pub garbage: Vec<Garbage>,
}
