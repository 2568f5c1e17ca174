//! Group commit: the queue of requests to the event loop, which decides when a batch is due.
//!
//! A write batch costs a message and an fsync on every node, whatever its size, and a read batch
//! costs a ReadIndex round. Reads and writes each pass a [`Gate`] with two rules:
//!
//! 1. **Wait for the batch in flight**, because the disk could not sync another one sooner. A write
//!    waits for at most two measured sync times, so batches are pipelined over a slow network.
//! 2. **Then wait for the clients that it has answered**, for at most two measured batch latencies.
//!    Otherwise closed-loop clients form two groups, and each request takes two syncs.
//!
//! The second rule helps only if those clients return promptly and few others arrive. The gate
//! counts the requests that miss a batch despite its wait. If they are many, as under open-loop
//! load, it stops waiting, and tries again after an exponential backoff. While it does wait, it
//! allows the batch in flight at least [`WAIT_MAX`].
//!
//! Blocking commands and control requests are never held.

mod gate;

use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use raftkv_frontends::{Error, Unavailable};
use tokio::time::Instant;

use super::request::Request;
use gate::{Gate, WAIT_MAX, smooth};

const STOPPING: Error = Error::Unavailable(Unavailable::Stopping);

/// Identifies the batch of a request, until its reply is recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BatchId {
    /// The request was not held.
    None,
    Reads(u64),
    Writes(u64),
}

/// The requests that wait to be submitted. Any thread may add one.
#[derive(Debug)]
pub(super) struct GroupCommit(Mutex<State>);

#[derive(Debug)]
struct State {
    reads: Gate<Request>,
    writes: Gate<Request>,
    /// Blocking commands and control requests, which are never held.
    others: Vec<Request>,
    /// The average duration of an fsync.
    sync_time: Duration,
    /// When the event loop will next look at the queue, unless it is woken.
    armed: Option<Instant>,
    is_signalled: bool,
    waker: Option<Waker>,
    is_closed: bool,
}

impl State {
    fn add(&mut self, request: Request, now: Instant) {
        match &request {
            _ if self.is_closed => reject(request),
            Request::Execute { batch, .. } if batch.has_writes() => self.writes.push(request, now),
            Request::Execute { .. } => self.reads.push(request, now),
            _ => self.others.push(request),
        }
    }

    fn writes_due_at(&self) -> Option<Instant> {
        self.writes.due_at(self.sync_time * 2)
    }

    fn due_at(&self, now: Instant) -> Option<Instant> {
        let others = (!self.others.is_empty()).then_some(now);
        [self.reads.due_at(WAIT_MAX), self.writes_due_at(), others].into_iter().flatten().min()
    }
}

impl GroupCommit {
    pub(super) fn new(now: Instant) -> Self {
        Self(Mutex::new(State {
            reads: Gate::new(now),
            writes: Gate::new(now),
            others: Vec::new(),
            sync_time: Duration::ZERO,
            armed: None,
            is_signalled: false,
            waker: None,
            is_closed: false,
        }))
    }

    /// Adds a request. Wakes the event loop only if a batch is due, or will be before its timer.
    pub(super) fn push(&self, request: Request, now: Instant) {
        let mut state = self.lock();
        state.add(request, now);
        let is_urgent = |at: Instant| at <= now || state.armed.is_none_or(|armed| at < armed);
        if !state.is_signalled && state.due_at(now).is_some_and(is_urgent) {
            state.is_signalled = true;
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Returns when the next batch is due. The event loop must look again by then, or when
    /// [`GroupCommit::changed`] completes.
    pub(super) fn arm(&self, now: Instant) -> Option<Instant> {
        let mut state = self.lock();
        (state.armed, state.is_signalled) = (state.due_at(now), false);
        state.armed
    }

    /// Waits until the result of [`GroupCommit::arm`] is outdated. Cancel-safe.
    pub(super) async fn changed(&self) {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.is_signalled {
                return Poll::Ready(());
            }
            state.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.lock().due_at(now).is_some_and(|at| at <= now)
    }

    /// Adds `arrivals`, and moves the requests that are due to `batch`. The arrivals are read under
    /// the lock, so that no write overtakes the earlier cancellation of a blocking command.
    pub(super) fn take_due(
        &self,
        arrivals: impl Iterator<Item = Request>,
        batch: &mut Vec<(Request, BatchId)>,
        now: Instant,
    ) {
        let state = &mut *self.lock();
        arrivals.for_each(|request| state.add(request, now));
        let is_over = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        // A blocking command usually writes, and the held writes can share its sync.
        let writes = is_over(state.writes_due_at())
            || state.others.iter().any(|request| matches!(request, Request::Block(_)));
        batch.extend(state.others.drain(..).map(|request| (request, BatchId::None)));
        if writes {
            batch.extend(state.writes.release(now).map(|(it, id)| (it, BatchId::Writes(id))));
        }
        if is_over(state.reads.due_at(WAIT_MAX)) {
            batch.extend(state.reads.release(now).map(|(it, id)| (it, BatchId::Reads(id))));
        }
    }

    /// Records replies. Call it before they can reach their clients.
    pub(super) fn record_replies(&self, replies: impl Iterator<Item = BatchId>, now: Instant) {
        let mut state = self.lock();
        for id in replies {
            match id {
                BatchId::None => {}
                BatchId::Reads(batch) => state.reads.record_reply(batch, now),
                BatchId::Writes(batch) => state.writes.record_reply(batch, now),
            }
        }
    }

    /// Records the duration of the latest fsync.
    pub(super) fn record_sync(&self, duration: Duration) {
        smooth(&mut self.lock().sync_time, duration);
    }

    /// Rejects the held requests and all later ones, at shutdown.
    pub(super) fn close(&self) {
        let state = &mut *self.lock();
        state.is_closed = true;
        state
            .reads
            .clear()
            .chain(state.writes.clear())
            .chain(state.others.drain(..))
            .for_each(reject);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tells a client that its request was never submitted. Others see their channel close.
fn reject(request: Request) {
    if let Request::Execute { reply, .. } = request {
        reply.send(Err(STOPPING));
    }
}
