//! The queue of requests to the event loop: [`GroupCommit`] behind a lock, so that any thread may
//! add a request. It wakes the loop only when a batch is due.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raftkv_frontends::backend::Slot;
use raftkv_frontends::{Error, Unavailable};
use raftkv_replica::requests::{BatchId, GroupCommit, Permit};
use raftkv_storage::keyspace::command::Batch;
use tokio::time::Instant;

use super::client::{Arrival, Client, answer};
use crate::process::io_threads::ThreadIndex;

#[derive(Debug)]
pub(crate) struct RequestQueue(Mutex<State>);

#[derive(Debug)]
struct State {
    held: GroupCommit<Client>,
    /// When the event loop will next look at the queue, unless it is woken.
    armed: Option<Instant>,
    is_signalled: bool,
    waker: Option<Waker>,
    is_closed: bool,
}

impl RequestQueue {
    pub(crate) fn new(now: Instant) -> Self {
        let held = GroupCommit::new(now);
        Self(Mutex::new(State {
            held,
            armed: None,
            is_signalled: false,
            waker: None,
            is_closed: false,
        }))
    }

    pub(crate) fn push(&self, arrival: Arrival, now: Instant) {
        let mut state = self.lock();
        state.held.push(arrival, now);
        Self::signal(state, now);
    }

    /// Queues a client's commands from the calling thread, and leaves `batch` empty.
    pub(crate) fn push_batch(
        &self,
        batch: &mut Batch,
        slot: &Slot,
        permit: Option<Permit>,
        may_merge: bool,
        now: Instant,
    ) {
        let client = Client::Slot(slot.sender(batch.has_writes()), ThreadIndex::current());
        let mut state = self.lock();
        state.held.push_batch(batch, (client, permit), may_merge, now);
        Self::signal(state, now);
    }

    /// Wakes the event loop only if a batch is due now, or before the loop's timer fires.
    fn signal(mut state: MutexGuard<'_, State>, now: Instant) {
        if state.is_closed {
            return state.reject_all();
        }
        let is_urgent = |at: Instant| at <= now || state.armed.is_none_or(|armed| at < armed);
        if !state.is_signalled && state.held.due_at(now).is_some_and(is_urgent) {
            state.is_signalled = true;
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Returns when the next batch is due. The event loop must look again by then, or when
    /// [`RequestQueue::changed`] is ready.
    pub(crate) fn arm(&self, now: Instant) -> Option<Instant> {
        let mut state = self.lock();
        (state.armed, state.is_signalled) = (state.held.due_at(now), false);
        state.armed
    }

    /// Is ready once the result of [`RequestQueue::arm`] is outdated.
    pub(crate) fn changed(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.is_signalled {
            return Poll::Ready(());
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.lock().held.due_at(now).is_some_and(|at| at <= now)
    }

    pub(crate) fn take_due(&self, due: &mut Vec<Arrival>, now: Instant) {
        self.lock().held.take_due(due, now);
    }

    pub(crate) fn record_replies(&self, batches: impl Iterator<Item = BatchId>, now: Instant) {
        let mut state = self.lock();
        batches.for_each(|batch| state.held.record_replies(batch, now));
    }

    pub(crate) fn record_write_stall(&self, now: Instant) {
        self.lock().held.record_write_stall(now);
    }

    pub(crate) fn record_sync(&self, duration: Duration) {
        self.lock().held.record_sync(duration);
    }

    /// Rejects the held requests and all later ones, once the event loop has ended.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.reject_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    #[cold]
    fn reject_all(&mut self) {
        for mut request in self.held.take_all() {
            answer(&mut request, Err(Error::Unavailable(Unavailable::Stopping)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_and_later_requests_are_rejected_at_shutdown() {
        let (now, slots) = (Instant::now(), [Slot::default(), Slot::default()]);
        let queue = RequestQueue::new(now);
        for slot in &slots {
            queue.push_batch(&mut Batch::write_barrier(), slot, None, false, now);
            queue.close();
            let outcome = slot.poll(&Context::from_waker(Waker::noop())).map(|it| it.0);
            assert_eq!(outcome, Poll::Ready(Err(Error::Unavailable(Unavailable::Stopping))));
        }
    }
}
