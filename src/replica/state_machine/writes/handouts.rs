//! Feeds the leader's requests and their outcomes to [`Handouts`], the circuit breaker for queues
//! at `maxmemory`, and to [`TakenJobs`].

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::command::{Batch, Spec};
use raftkv_storage::keyspace::memory::{Handouts, TakenJobs, is_out_of_memory};

use super::blocked::BlockedClients;
use crate::state_machine::context::ReplicaContext;
use crate::state_machine::outbox::RequestId;

/// The most unanswered requests whose pops are followed.
const TAKING_REQUESTS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct QueueWatch {
    pub(super) handouts: Handouts,
    /// The unanswered requests of producers and workers. Their refusals say nothing about jobs.
    queue_requests: BTreeSet<RequestId>,
    jobs: TakenJobs,
    /// The pops of the unanswered requests, with the positions of their replies.
    takes: BTreeMap<RequestId, Vec<(usize, &'static Spec)>>,
}

impl QueueWatch {
    #[inline]
    pub(crate) fn note_request(
        &mut self,
        request: RequestId,
        batch: &mut Batch,
        cx: &ReplicaContext<'_>,
    ) {
        if self.handouts.is_active() && self.handouts.names_queue(batch) {
            self.queue_requests.insert(request);
        }
        if TakenJobs::are_needed(cx.applier.keyspace()) {
            self.follow_jobs(request, batch, cx.clock.monotonic_ms());
        }
    }

    #[cold]
    fn follow_jobs(&mut self, request: RequestId, batch: &mut Batch, now_ms: u64) {
        self.jobs.mark(batch, now_ms);
        let takes = TakenJobs::takes_of(batch);
        if !takes.is_empty() {
            if self.takes.len() == TAKING_REQUESTS_MAX {
                self.takes.pop_first();
            }
            self.takes.insert(request, takes);
        }
    }

    /// Notes the refusals and the taken jobs among an iteration's outcomes.
    #[inline]
    pub(super) fn note_outcomes(&mut self, blocked: &BlockedClients, cx: &mut ReplicaContext<'_>) {
        if self.handouts.is_active() {
            self.count_refusals(cx);
        }
        if !self.takes.is_empty()
            || !blocked.is_empty() && TakenJobs::are_needed(cx.applier.keyspace())
        {
            self.note_jobs(blocked, cx);
        }
    }

    #[cold]
    fn note_jobs(&mut self, blocked: &BlockedClients, cx: &mut ReplicaContext<'_>) {
        let now_ms = cx.clock.monotonic_ms();
        cx.outbox.retain_outcomes(|request, outcome| {
            // A client may have blocked long before the memory became full.
            let waited = || blocked.call(request).map(|it| vec![(0, it.call.spec)]);
            for (position, spec) in self.takes.remove(&request).or_else(waited).unwrap_or_default()
            {
                if let Some(reply) = outcome.as_ref().ok().and_then(|it| it.get(position)) {
                    self.jobs.note(spec, reply, now_ms);
                }
            }
            true
        });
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
