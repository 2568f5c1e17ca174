//! Offloading to worker threads: expensive reads, and freeing large values.

mod time_sharing;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use raftkv_frontends::metrics::Metrics;
use raftkv_replica::OffloadedReads;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::platform::{abort, allocator};
use raftkv_support::task;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::requests::client::Responder;
use crate::shared::NodeShared;
use time_sharing::{ReadPool, TimeShare};

/// The most offloaded reads that run at the same moment. Each uses a thread.
const READS_MAX: usize = 4;
/// Paused reads may occupy 1/3 of the worker threads. Snapshots and long entries need the rest.
const THREADS_PER_PAUSED_READ: usize = 3;
/// How many times, and at what interval, memory is returned to the OS after a large value is
/// dropped. Dropping takes time, and the allocator retains freed memory for a second.
const PURGES: u32 = 3;
const PURGE_INTERVAL: Duration = Duration::from_millis(1_100);

#[derive(Debug)]
pub(super) struct Workers {
    reads: ReadPool,
    /// The time of the next purge, and the number of purges left.
    purge: Option<(Instant, u32)>,
    metrics: Arc<Metrics>,
}

impl Workers {
    pub(super) fn new(shared: &NodeShared) -> Self {
        let threads = Semaphore::new(shared.limits.worker_threads() / THREADS_PER_PAUSED_READ);
        let reads = ReadPool { slots: Semaphore::new(READS_MAX).into(), threads: threads.into() };
        Self { reads, purge: None, metrics: Arc::clone(&shared.metrics) }
    }

    /// Runs `read` once a slot is free, unless the client disconnects first.
    pub(super) fn read<R: Send + 'static>(
        &self,
        mut reply: R,
        poll_closed: fn(&mut R, &mut Context<'_>) -> Poll<()>,
        read: impl FnOnce(R, OwnedSemaphorePermit) + Send + 'static,
    ) {
        let slots = Arc::clone(&self.reads.slots);
        task::spawn(async move {
            let slot = tokio::select! {
                slot = slots.acquire_owned() => slot.expect("the semaphore is never closed"),
                () = poll_fn(|context| poll_closed(&mut reply, context)) => return,
            };
            let _ = task::spawn_blocking(move || read(reply, slot)).await;
        });
    }

    /// Runs a client's expensive reads, and keeps its permit and its reservation meanwhile.
    pub(super) fn read_keys(&self, mut reply: Responder, offloaded: OffloadedReads) {
        let (metrics, pool) = (Arc::clone(&self.metrics), self.reads.clone());
        let reservation = reply.0.reservation.take();
        self.read(reply, Responder::poll_closed, move |reply, slot| {
            if offloaded.reads.is_isolated() {
                let outcome = read_isolated(offloaded, &metrics);
                drop((slot, reservation));
                return reply.send(outcome);
            }
            let share = TimeShare::new(pool, slot, reply, reservation);
            let (replies, lookups) =
                offloaded.view.read_supervised(&offloaded.reads, offloaded.clock_ms, &share);
            metrics.record_lookups(lookups);
            drop(offloaded);
            share.into_responder().send(Ok(replies));
        });
    }

    /// Drops `garbage` on a worker thread, and schedules returning its memory to the OS.
    pub(super) fn free(&mut self, garbage: impl Send + 'static, now: Instant) {
        self.purge = Some((now + PURGE_INTERVAL, PURGES));
        task::spawn_blocking(move || drop(garbage));
    }

    pub(super) fn purge_if_due(&mut self, now: Instant) {
        if let Some((_, left)) = self.purge.filter(|(at, _)| now >= *at) {
            allocator::release_free_memory();
            self.purge = (left > 1).then(|| (now + PURGE_INTERVAL, left - 1));
        }
    }
}

/// Runs reads that may have aborted another node, on a thread whose abort this node survives.
fn read_isolated(offloaded: OffloadedReads, metrics: &Metrics) -> Result<Vec<Reply>, Error> {
    let offloaded = Arc::new(offloaded);
    let own = Arc::clone(&offloaded);
    match abort::isolate(move || own.view.read_counted(&own.reads, own.clock_ms)) {
        Ok(Some((replies, lookups))) => {
            metrics.record_lookups(lookups);
            Ok(replies)
        }
        Ok(None) => Ok(offloaded.view.refuse_aborted(&offloaded.reads)),
        Err(_) => Err(Error::Unavailable(Unavailable::Busy)),
    }
}
