//! Group commit: the queue of requests to the event loop, which decides when a batch is due.
//!
//! A write batch costs a message and an fsync on every node, whatever its size, and a read batch
//! costs a ReadIndex round. Reads and writes each pass a [`Gate`] with two rules:
//!
//! 1. **Wait for the batch in flight**, because the disk could not sync another one sooner. A write
//!    waits for at most two measured sync times. Over a slow network both kinds wait much less, so
//!    that their round trips overlap.
//! 2. **Then wait for the clients that it has answered**, for at most two measured batch latencies.
//!    Otherwise closed-loop clients form two groups, and each request takes two syncs.
//!
//! The second rule helps only if those clients return promptly and few others arrive. The gate
//! counts the requests that miss a batch despite its wait. If they are many, as under open-loop
//! load, or if no request arrives for half a batch latency, it stops waiting, and tries again
//! after an exponential backoff. While it does wait, it allows the batch in flight at least
//! [`WAIT_MAX`].
//!
//! Many readers do form two groups, so that the leader serves one during the other's round trip.
//! For writers, the second sync would cost more than that gains.
//!
//! Single commands that wait together are [merged](Merger), and pass all later stages as one
//! request. Blocking commands and control requests are never held. Nor is a batch whose connection
//! has an earlier one in flight, because the connection has already waited between the two.
//!
//! Before its gate, a read may wait for an earlier write to its key ([`ReadAfterWrite`]).

mod gate;
mod read_after_write;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raftkv_frontends::backend::Slot;
use raftkv_frontends::{Error, Unavailable};
use raftkv_storage::keyspace::command::{Batch, Merger, Position};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::request::Request;
use super::responder::Responder;
use crate::process::io_threads::ThreadIndex;
use gate::{Gate, WAIT_MAX, smooth};
use read_after_write::ReadAfterWrite;

const STOPPING: Error = Error::Unavailable(Unavailable::Stopping);
/// The approximate limit on one connection's batches, or on ReadIndex rounds, per round trip.
const OVERLAP: u32 = 16;
/// The minimum time between two batches of one connection, or between two ReadIndex rounds.
const SPACING_MIN: Duration = Duration::from_micros(250);
/// The network counts as slow if a write takes this much longer than three syncs.
const SLOW_NETWORK: Duration = Duration::from_millis(2);

/// Identifies the batch of a request, until its reply is recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BatchId {
    /// The request was not held.
    None,
    Held {
        is_write: bool,
        number: u64,
        clients: usize,
        next_at: Instant,
    },
}

impl BatchId {
    /// Tells a request's clients its position, and the earliest time for their next batch.
    pub(crate) fn place(self, reply: &Responder, position: Position) {
        if let Self::Held { next_at, .. } = self {
            reply.place(position, next_at.into_std());
        }
    }
}

/// The requests that wait to be submitted. Any thread may add one.
#[derive(Debug)]
pub(crate) struct GroupCommit(Mutex<QueueState>);

#[derive(Debug)]
struct QueueState {
    reads: Gate<Request>,
    writes: Gate<Request>,
    read_after_write: ReadAfterWrite<Request>,
    /// Blocking commands and control requests, which are never held.
    others: Vec<Request>,
    /// The average duration of an fsync.
    sync_time: Duration,
    /// The least time between two batches that are in flight together.
    read_spacing: Duration,
    write_spacing: Duration,
    merger: Merger,
    /// Whether commands may be merged into the last read, and into the last write.
    is_open: [bool; 2],
    /// When the event loop will next look at the queue, unless it is woken.
    armed: Option<Instant>,
    is_signalled: bool,
    waker: Option<Waker>,
    is_closed: bool,
}

impl QueueState {
    fn add(&mut self, request: Request, now: Instant) {
        match &request {
            _ if self.is_closed => reject(request),
            Request::Execute { batch, .. } => {
                let (is_write, follows) = (batch.has_writes(), batch.predecessor().is_some());
                let gate = if is_write { &mut self.writes } else { &mut self.reads };
                gate.push(request, now);
                if follows {
                    gate.mark_urgent();
                }
                self.is_open[usize::from(is_write)] = false;
            }
            _ => self.others.push(request),
        }
    }

    /// Records the keys of a client's write. For a read, returns the batch that it must wait for.
    #[inline]
    fn find_conflict(&mut self, batch: &Batch, now: Instant) -> Option<u64> {
        if batch.has_writes() {
            let next = self.writes.latest().0 + 1;
            self.read_after_write.add_write(batch, next, self.writes.latency, now);
            return None;
        }
        self.read_after_write.find_conflict(batch, now).filter(|_| !self.is_closed)
    }

    fn release(&mut self, is_write: bool, batch: &mut VecDeque<(Request, BatchId)>, now: Instant) {
        let gate = if is_write { &mut self.writes } else { &mut self.reads };
        let mut spacing = (gate.latency / OVERLAP).max(SPACING_MIN);
        if is_write {
            let is_far = gate.latency > self.sync_time * 3 + SLOW_NETWORK;
            self.write_spacing = if is_far { self.sync_time / 2 } else { self.sync_time * 2 };
            spacing = spacing.max(self.write_spacing);
        } else {
            self.read_spacing = spacing.min(WAIT_MAX);
        }
        let next_at = now + spacing;
        batch.extend(gate.release(now).map(|((request, clients), number)| {
            (request, BatchId::Held { is_write, number, clients, next_at })
        }));
    }

    fn due_at(&self, now: Instant) -> Option<Instant> {
        if !self.others.is_empty() {
            return Some(now);
        }
        let earlier = |a: Option<Instant>, b| match (a, b) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        let reads = earlier(self.reads.due_at(self.read_spacing), self.read_after_write.due_at());
        earlier(reads, self.writes.due_at(self.write_spacing))
    }
}

impl GroupCommit {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(QueueState {
            reads: Gate::overlapping(now),
            writes: Gate::new(now),
            read_after_write: ReadAfterWrite::new(now),
            others: Vec::new(),
            sync_time: Duration::ZERO,
            read_spacing: SPACING_MIN,
            write_spacing: Duration::ZERO,
            merger: Merger::default(),
            is_open: [false; 2],
            armed: None,
            is_signalled: false,
            waker: None,
            is_closed: false,
        }))
    }

    pub(crate) fn push(&self, request: Request, now: Instant) {
        let mut state = self.lock();
        state.add(request, now);
        Self::signal(state, now);
    }

    /// Queues a client's commands from the calling thread, and leaves `batch` empty.
    pub(crate) fn push_batch(
        &self,
        batch: &mut Batch,
        slot: &Slot,
        permit: Option<OwnedSemaphorePermit>,
        may_merge: bool,
        now: Instant,
    ) {
        let (mut guard, is_write) = (self.lock(), batch.has_writes());
        let recipient = (slot.sender(is_write), ThreadIndex::current());
        let state = &mut *guard;
        let conflict = state.find_conflict(batch, now);
        let gate = if is_write { &mut state.writes } else { &mut state.reads };
        if may_merge
            && conflict.is_none()
            && state.is_open[usize::from(is_write)]
            && let Some(Request::Execute { batch: group, reply: Responder::Slots(all, _), .. }) =
                gate.last_mut()
            && state.merger.merge(group, batch)
        {
            all.push(recipient);
            gate.add_client(now);
        } else {
            let (batch, reply) = (std::mem::take(batch), Responder::of_client(recipient));
            let request = Request::Execute { batch, reply, permit };
            if let Some(number) = conflict {
                state.read_after_write.hold(request, number);
                state.reads.record_return();
            } else {
                state.add(request, now);
                state.is_open[usize::from(is_write)] = may_merge;
            }
        }
        Self::signal(guard, now);
    }

    /// Wakes the event loop only if a batch is due now, or before the loop's timer fires.
    fn signal(mut state: MutexGuard<'_, QueueState>, now: Instant) {
        let is_urgent = |at: Instant| at <= now || state.armed.is_none_or(|armed| at < armed);
        if !state.is_signalled && state.due_at(now).is_some_and(is_urgent) {
            state.is_signalled = true;
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Returns when the next batch is due. The event loop must look again by then, or when
    /// [`GroupCommit::changed`] is ready.
    pub(crate) fn arm(&self, now: Instant) -> Option<Instant> {
        let mut state = self.lock();
        (state.armed, state.is_signalled) = (state.due_at(now), false);
        state.armed
    }

    /// Is ready once the result of [`GroupCommit::arm`] is outdated.
    pub(crate) fn changed(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.is_signalled {
            return Poll::Ready(());
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.lock().due_at(now).is_some_and(|at| at <= now)
    }

    /// Adds `arrivals`, and moves the requests that are due to `batch`. The arrivals are read under
    /// the lock, so that no write overtakes the earlier cancellation of a blocking command.
    pub(crate) fn take_due(
        &self,
        arrivals: impl Iterator<Item = Request>,
        batch: &mut VecDeque<(Request, BatchId)>,
        now: Instant,
    ) {
        let state = &mut *self.lock();
        arrivals.for_each(|request| state.add(request, now));
        if let Some(reads) = state.read_after_write.take_overdue(now) {
            reads.into_iter().for_each(|read| state.add(read, now));
        }
        let is_over = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        // A blocking command usually writes, and the held writes can share its sync.
        let writes = is_over(state.writes.due_at(state.write_spacing))
            || state.others.iter().any(|request| matches!(request, Request::Block(_)));
        if !state.others.is_empty() {
            batch.extend(state.others.drain(..).map(|request| (request, BatchId::None)));
        }
        if writes {
            let before = state.writes.latest().0;
            state.release(true, batch, now);
            let (number, clients) = state.writes.latest();
            if number > before {
                state.read_after_write.record_release(number, clients);
            }
        }
        if is_over(state.reads.due_at(state.read_spacing)) {
            state.release(false, batch, now);
        }
    }

    /// Records replies. Call it before they can reach their clients.
    pub(crate) fn record_replies(&self, replies: impl Iterator<Item = BatchId>, now: Instant) {
        let mut state = self.lock();
        for id in replies {
            if let BatchId::Held { is_write, number, clients, .. } = id {
                let gate = if is_write { &mut state.writes } else { &mut state.reads };
                gate.record_replies(number, clients, now);
                if is_write
                    && let Some(reads) = state.read_after_write.record_replies(number, clients)
                {
                    reads.into_iter().for_each(|read| state.add(read, now));
                }
            }
        }
    }

    /// Records that writes are postponed or rejected, so that no read waits for them.
    pub(crate) fn record_write_stall(&self, now: Instant) {
        self.lock().read_after_write.record_stall(now);
    }

    pub(crate) fn record_sync(&self, duration: Duration) {
        smooth(&mut self.lock().sync_time, duration);
    }

    /// Rejects the held requests and all later ones, at shutdown.
    pub(crate) fn close(&self) {
        let state = &mut *self.lock();
        state.is_closed = true;
        let batches = state.reads.clear().chain(state.writes.clear());
        let batches = batches.chain(state.read_after_write.take_all());
        batches.chain(state.others.drain(..)).for_each(reject);
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tells a client that its request was never submitted. Others see their channel close.
fn reject(request: Request) {
    if let Request::Execute { reply, .. } = request {
        reply.send(Err(STOPPING));
    }
}
