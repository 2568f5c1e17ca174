//! Lends blocked clients to a script job, so that a pipeline serves them between its commands.
//!
//! A job cannot ask the event loop for clients, so it gets copies of those that wait on the keys
//! that its pipelines name. While it runs nothing else is proposed, and a lent client cannot time
//! out. So a client that the job has served is still first in its lane when the entry is appended.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::command::{Args, Batch};
use raftkv_storage::keyspace::script::{Speculation, Waiters};
use raftkv_storage::keyspace::waits::WaitQueue;
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use super::blocked::BlockedClients;
use crate::replica::outbox::RequestId;

/// The lanes on the keys of one pipeline, each with an estimate of the clients that it may serve.
#[derive(Debug, Default)]
pub(super) struct Awaited(BTreeMap<WaitQueue, usize>);

impl Awaited {
    /// Finds the lanes of a batch. A single script or transaction needs none: the end of its entry
    /// is the right place to serve clients.
    pub(super) fn by(batch: &Batch, blocked: &BlockedClients, level: FeatureLevel) -> Self {
        let mut lanes = BTreeMap::<WaitQueue, usize>::new();
        let is_pipeline = batch.len() > 1 && !batch.is_atomic();
        if !(is_pipeline && blocked.has_queued() && level >= FeatureLevel::V6) {
            return Self(lanes);
        }
        let batches = batch.steps().iter().map(|step| &*step.batch).chain([batch]);
        let mut args = Args::default();
        for mut commands in batches.flat_map(Batch::commands) {
            while let Ok(Some(spec)) = commands.next(&mut args) {
                let args = args.from(0);
                let keys = spec.keys(args).filter_map(|position| args.get(position));
                for lane in keys.flat_map(|key| blocked.lanes_of(key)) {
                    // Few commands add more elements than they have arguments.
                    *lanes.entry(lane.clone()).or_default() += args.len();
                }
            }
        }
        Self(lanes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The blocked clients of one job.
#[derive(Debug)]
pub(super) struct Loan {
    /// The request of each call in `waiters`.
    requests: Vec<RequestId>,
    waiters: Waiters,
}

impl Loan {
    pub(super) fn new<'a>(
        pipelines: impl Iterator<Item = &'a Awaited>,
        blocked: &mut BlockedClients,
    ) -> Self {
        let wanted = pipelines.flat_map(|it| &it.0).map(|(lane, count)| (lane, *count));
        let (requests, waiters) = blocked.lend(wanted);
        Self { requests, waiters }
    }

    /// Evaluates one request, which gets the clients if it has lanes. Also returns those served.
    pub(super) fn offer<T>(
        &mut self,
        awaited: &Awaited,
        speculation: &mut Speculation,
        evaluate: impl FnOnce(&mut Speculation) -> T,
    ) -> (T, Vec<(RequestId, Reply)>) {
        if awaited.is_empty() {
            return (evaluate(speculation), Vec::new());
        }
        speculation.swap_waiters(&mut self.waiters);
        let evaluated = evaluate(speculation);
        speculation.swap_waiters(&mut self.waiters);
        let served = self.waiters.take_served().into_iter();
        (evaluated, served.map(|(position, reply)| (self.requests[position], reply)).collect())
    }
}
