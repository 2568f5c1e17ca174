//! Outbox: collects the replica's outcomes, offloaded reads and garbage of one iteration.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::command::{Position, ReadReport, Reads};
use raftkv_storage::keyspace::dedup::REPLIES_UNAVAILABLE;
use raftkv_storage::keyspace::{Garbage, Reply, View};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::{Index, NodeId};

/// Identifies a request. The caller chooses it and must not reuse it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The replies to a request, or the reason why there are none.
pub type Outcome = Result<Vec<Reply>, Error>;

/// Confirmed, expensive reads and the view to run them on, for a worker thread.
#[derive(Debug)]
pub struct OffloadedReads {
    /// The request that waits for the replies.
    pub request: RequestId,
    /// The commands.
    pub reads: Reads,
    /// The keyspace at or after the read index.
    pub view: View,
    /// This server's clock, for TTL replies.
    pub clock_ms: u64,
}

/// Returns the error for a request that was not executed and can be retried at the leader.
pub(super) fn not_done(leader: Option<NodeId>) -> Error {
    leader.map_or(Error::NoLeader, |leader| Error::NotLeader { leader })
}

/// Effects that the caller has not collected yet.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    outcomes: Vec<(RequestId, Outcome)>,
    positions: Vec<(RequestId, Position)>,
    offloaded_reads: Vec<OffloadedReads>,
    garbage: Vec<Garbage>,
    /// The reports of the unanswered requests that want one.
    reports: BTreeMap<RequestId, ReadReport>,
    is_iteration_requested: bool,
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
    pub(super) fn retain_outcomes(
        &mut self,
        mut keep: impl FnMut(RequestId, &mut Outcome) -> bool,
    ) {
        self.outcomes.retain_mut(|(request, outcome)| keep(*request, outcome));
    }

    /// Exchanges the positions and the outcomes for buffers to reuse.
    pub(super) fn swap_results(
        &mut self,
        positions: &mut Vec<(RequestId, Position)>,
        outcomes: &mut Vec<(RequestId, Outcome)>,
    ) {
        if !self.reports.is_empty() {
            self.append_reports();
        }
        positions.clear();
        outcomes.clear();
        std::mem::swap(&mut self.positions, positions);
        std::mem::swap(&mut self.outcomes, outcomes);
    }

    /// Makes a report follow a request's replies. The request sees at least the entry `applied`.
    pub(super) fn begin_report(&mut self, request: RequestId, applied: Index) {
        self.reports.insert(request, ReadReport::after(applied));
    }

    /// Returns the report of a request, if it wants one.
    #[inline]
    pub(super) fn report(&mut self, request: RequestId) -> Option<&mut ReadReport> {
        if self.reports.is_empty() { None } else { self.reports.get_mut(&request) }
    }

    #[cold]
    fn append_reports(&mut self) {
        for (request, outcome) in &mut self.outcomes {
            if let (Some(report), Ok(replies)) = (self.reports.remove(request), outcome) {
                report.append_to(replies);
            }
        }
    }

    pub(super) fn place(&mut self, request: RequestId, position: Position) {
        self.positions.push((request, position));
    }

    pub(super) fn offload(&mut self, mut reads: OffloadedReads) {
        if self.reports.remove(&reads.request).is_some() {
            reads.reads.ask_for_report();
        }
        self.offloaded_reads.push(reads);
    }

    pub(super) fn take_offloaded_reads(&mut self) -> Vec<OffloadedReads> {
        std::mem::take(&mut self.offloaded_reads)
    }

    /// Queues a large value to be dropped on a worker thread.
    pub(super) fn discard(&mut self, garbage: Garbage) {
        self.garbage.push(garbage);
    }

    pub(super) fn take_garbage(&mut self) -> Vec<Garbage> {
        std::mem::take(&mut self.garbage)
    }

    /// Asks for another iteration at once, because work is left over or an entry was proposed after
    /// Raft's effects were taken.
    pub(super) fn request_iteration(&mut self) {
        self.is_iteration_requested = true;
    }

    pub(super) fn is_iteration_requested(&self) -> bool {
        self.is_iteration_requested
    }

    pub(super) fn clear_iteration_request(&mut self) {
        self.is_iteration_requested = false;
    }
}
