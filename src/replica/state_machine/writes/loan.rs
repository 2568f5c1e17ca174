//! Lends blocked clients to a script job, so that a pipeline serves them between its commands.
//!
//! A job cannot ask the event loop for clients, so it gets copies of those that wait on the keys
//! that its pipelines name. While it runs nothing else is proposed, and a lent client cannot time
//! out. So a client that the job has served is still first in its lane when the entry is appended.
//! If a long job has served a client that left meanwhile, its pipeline runs again without a loan.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Args, Batch};
use raftkv_storage::keyspace::script::{Speculation, Waiters};
use raftkv_storage::keyspace::waits::WaitQueue;

use super::blocked::{BlockedClients, Borrower};
use crate::state_machine::outbox::RequestId;

/// The lanes on the keys of one pipeline, each with an estimate of the clients that it may serve.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    lanes: BTreeMap<WaitQueue, usize>,
    borrower: Borrower,
    is_searched: bool,
}

impl Awaited {
    /// Finds the lanes of a batch when its job starts. A single script or transaction needs none:
    /// the end of its entry is the right place to serve clients.
    ///
    /// A batch is searched only once, because a long queue may enter many jobs that end early.
    pub(super) fn find(&mut self, batch: &Batch, blocked: &BlockedClients) {
        let is_pipeline = batch.len() > 1 && !batch.is_atomic();
        if !(is_pipeline && blocked.has_queued()) {
            return;
        }
        if std::mem::replace(&mut self.is_searched, true) {
            return;
        }
        self.borrower.session = batch.dedup_id().map(|id| id.session);
        let batches = batch.steps().iter().map(|step| &*step.batch).chain([batch]);
        let mut args = Args::default();
        for mut commands in batches.flat_map(Batch::commands) {
            while let Ok(Some(spec)) = commands.next(&mut args) {
                let args = args.from(0);
                let keys = spec.keys(args).filter_map(|position| args.get(position));
                for lane in keys.flat_map(|key| blocked.lanes_of(key)) {
                    // Few commands add more elements than they have arguments.
                    *self.lanes.entry(lane.clone()).or_default() += args.len();
                    self.borrower.has_blocking_command |= spec.block_timeout_ms(args).is_some();
                }
            }
        }
    }

    /// Makes the batch borrow no clients. They are then served after its entry.
    pub(super) fn clear(&mut self) {
        self.lanes.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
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
        pipelines: impl Iterator<Item = &'a Awaited> + Clone,
        blocked: &mut BlockedClients,
    ) -> Self {
        let borrowers = pipelines.clone().filter(|it| !it.is_empty()).map(|it| it.borrower);
        let borrower = borrowers.reduce(|all, next| Borrower {
            session: all.session.filter(|_| all.session == next.session),
            has_blocking_command: all.has_blocking_command || next.has_blocking_command,
        });
        let wanted = pipelines.flat_map(|it| &it.lanes).map(|(lane, count)| (lane, *count));
        let (requests, waiters) = blocked.lend(wanted, borrower.unwrap_or_default());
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
