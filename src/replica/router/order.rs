//! The order of a client's requests that are in flight together.
//!
//! A request's *predecessor* is the same client's previous request. A request is sent only after
//! its predecessor, to the same node, or once the predecessor has ended. The leader refuses a write
//! whose predecessor it has not logged. Retries and failures extend to a request's successors.
//! After a retry of a write, the successors are sent one at a time.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::outcome::{Error, Unavailable};

use crate::state_machine::RequestId;

/// The most failures remembered for successors that have not been submitted yet.
const FAILURES_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Order {
    /// Pairs of an unfinished request and a successor. A merged batch may have several.
    pairs: BTreeSet<(RequestId, RequestId)>,
    failures: BTreeMap<RequestId, Error>,
    failures_max: usize,
    /// The highest request whose failure was dropped from `failures`.
    forgotten: Option<RequestId>,
}

impl Order {
    pub(super) fn new(entries_max: usize) -> Self {
        Self { failures_max: FAILURES_MAX.min(entries_max), ..Self::default() }
    }

    pub(super) fn add(&mut self, predecessor: RequestId, id: RequestId) {
        self.pairs.insert((predecessor, id));
    }

    pub(super) fn remove(&mut self, predecessor: RequestId, id: RequestId) {
        self.pairs.remove(&(predecessor, id));
    }

    pub(super) fn successors(&self, id: RequestId) -> Vec<RequestId> {
        if self.pairs.is_empty() {
            return Vec::new();
        }
        self.pairs.range((id, id)..=(id, RequestId(u64::MAX))).map(|pair| pair.1).collect()
    }

    pub(super) fn note_failure(&mut self, id: RequestId, error: Error) {
        self.failures.insert(id, error);
        if self.failures.len() > self.failures_max {
            self.forgotten = self.forgotten.max(self.failures.pop_first().map(|(id, _)| id));
        }
    }

    /// Returns the error that successors of the ended request `id` get, if it may have failed.
    pub(super) fn failure(&self, id: RequestId) -> Option<Error> {
        let forgotten =
            (Some(id) <= self.forgotten).then_some(Error::Unavailable(Unavailable::Busy));
        self.failures.get(&id).cloned().or(forgotten)
    }
}
