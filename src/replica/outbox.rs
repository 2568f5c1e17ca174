//! Outbox: collects the replica's request outcomes and garbage during one event-loop iteration.

use raftkv_storage::keyspace::dedup::REPLIES_UNAVAILABLE;
use raftkv_storage::keyspace::{Garbage, Reply};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::NodeId;

/// Identifies a request. The caller chooses it and must not reuse it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The replies to a request, or the reason why there are none.
pub type Outcome = Result<Vec<Reply>, Error>;

/// Returns the error for a request that was not executed and can be retried at the leader.
pub(super) fn not_done(leader: Option<NodeId>) -> Error {
    leader.map_or(Error::NoLeader, |leader| Error::NotLeader { leader })
}

/// Effects that the caller has not collected yet.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    outcomes: Vec<(RequestId, Outcome)>,
    garbage: Vec<Garbage>,
    is_turn_requested: bool,
}

impl Outbox {
    pub(super) fn respond(&mut self, request: RequestId, outcome: Outcome) {
        // A duplicate without recorded replies must not look like a failure.
        let is_unavailable =
            matches!(outcome.as_deref(), Ok([reply]) if *reply == REPLIES_UNAVAILABLE);
        let outcome = if is_unavailable { Err(Error::Unknown) } else { outcome };
        self.outcomes.push((request, outcome));
    }

    /// Ends a request as not done, naming the leader if it is known.
    pub(super) fn redirect(&mut self, request: RequestId, leader: Option<NodeId>) {
        self.respond(request, Err(not_done(leader)));
    }

    /// Visits the outcomes in order, and drops those for which `keep` returns false.
    pub(super) fn retain_outcomes(&mut self, mut keep: impl FnMut(RequestId, &Outcome) -> bool) {
        self.outcomes.retain(|(request, outcome)| keep(*request, outcome));
    }

    pub(super) fn take_outcomes(&mut self) -> Vec<(RequestId, Outcome)> {
        std::mem::take(&mut self.outcomes)
    }

    /// Queues a large value to be dropped on a worker thread.
    pub(super) fn discard(&mut self, garbage: Garbage) {
        self.garbage.push(garbage);
    }

    pub(super) fn take_garbage(&mut self) -> Vec<Garbage> {
        std::mem::take(&mut self.garbage)
    }

    /// Asks for another turn at once, because work is left over or an entry was proposed after
    /// Raft's effects were taken.
    pub(super) fn request_turn(&mut self) {
        self.is_turn_requested = true;
    }

    pub(super) fn is_turn_requested(&self) -> bool {
        self.is_turn_requested
    }

    pub(super) fn clear_turn_request(&mut self) {
        self.is_turn_requested = false;
    }
}
