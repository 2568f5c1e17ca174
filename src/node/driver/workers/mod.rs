//! Offloading to worker threads: expensive reads, and freeing large values.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use raftkv_frontends::metrics::Metrics;
use raftkv_frontends::task;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::allocator;
use crate::node::responder::Responder;
use crate::replica::OffloadedReads;

/// The maximum of concurrent offloaded reads. Each uses a thread.
const READS_MAX: usize = 4;
/// How many times, and at what interval, memory is returned to the OS after a large value is
/// dropped. Dropping takes time, and the allocator retains freed memory for a second.
const PURGES: u32 = 3;
const PURGE_INTERVAL: Duration = Duration::from_millis(1_100);

/// The work that the event loop has offloaded.
#[derive(Debug)]
pub(super) struct Workers {
    read_slots: Arc<Semaphore>,
    /// The time of the next purge, and the number of purges left.
    purge: Option<(Instant, u32)>,
    metrics: Arc<Metrics>,
}

impl Workers {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self { read_slots: Arc::new(Semaphore::new(READS_MAX)), purge: None, metrics }
    }

    /// Runs `read` once a slot is free, unless the client disconnects first.
    pub(super) fn read<R: Send + 'static>(
        &self,
        mut reply: R,
        poll_closed: fn(&mut R, &mut Context<'_>) -> Poll<()>,
        read: impl FnOnce(R) + Send + 'static,
    ) {
        let slots = Arc::clone(&self.read_slots);
        task::spawn(async move {
            let _slot = tokio::select! {
                slot = slots.acquire_owned() => slot,
                () = poll_fn(|context| poll_closed(&mut reply, context)) => return,
            };
            let _ = task::spawn_blocking(move || read(reply)).await;
        });
    }

    /// Runs a client's expensive reads, and keeps `held` meanwhile.
    pub(super) fn read_keys(
        &self,
        reply: Responder,
        offloaded: OffloadedReads,
        held: impl Send + 'static,
    ) {
        let metrics = Arc::clone(&self.metrics);
        self.read(reply, Responder::poll_closed, move |reply| {
            let (replies, lookups) =
                offloaded.view.read_counted(&offloaded.reads, offloaded.clock_ms);
            metrics.record_lookups(lookups);
            drop((held, offloaded));
            reply.send(Ok(replies));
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
