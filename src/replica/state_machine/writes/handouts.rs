//! Feeds the leader's requests and their outcomes to [`Handouts`], the circuit breaker for queues
//! at `maxmemory`.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::memory::{Handouts, is_out_of_memory};

use crate::state_machine::context::ReplicaContext;
use crate::state_machine::outbox::RequestId;

#[derive(Debug, Default)]
pub(crate) struct QueueWatch {
    pub(super) handouts: Handouts,
    /// The unanswered requests of producers and workers. Their refusals say nothing about jobs.
    queue_requests: BTreeSet<RequestId>,
}

impl QueueWatch {
    #[inline]
    pub(crate) fn note_request(&mut self, request: RequestId, batch: &Batch) {
        if self.handouts.is_active() && self.handouts.inspect(batch) {
            self.queue_requests.insert(request);
        }
    }

    /// Counts the refusals among an iteration's outcomes.
    #[inline]
    pub(super) fn note_outcomes(&mut self, cx: &mut ReplicaContext<'_>) {
        if self.handouts.is_active() {
            self.count_refusals(cx);
        }
    }

    #[cold]
    fn count_refusals(&mut self, cx: &mut ReplicaContext<'_>) {
        let mut refusals = 0;
        cx.outbox.retain_outcomes(|request, outcome| {
            let is_refused = outcome.iter().flatten().any(is_out_of_memory);
            refusals += u32::from(!self.queue_requests.remove(&request) && is_refused);
            true
        });
        self.handouts.update(cx.applier.keyspace(), refusals, cx.clock.monotonic_ms());
        if !self.handouts.is_active() {
            self.queue_requests.clear();
        }
    }
}
