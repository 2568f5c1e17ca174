//! Reply slots: a reusable channel for the outcome of one batch at a time.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use parking_lot::Mutex;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::outcome::{Error, Unavailable};

type Outcome = Result<Vec<Reply>, Error>;

#[derive(Debug, Default)]
struct SlotState {
    /// The batch's outcome, and the time at which the store produced it.
    outcome: Option<(Outcome, Instant)>,
    /// The batch's position in the store's order, and the earliest time to start the next batch.
    position: Option<(Position, Instant)>,
    wants_position: bool,
    /// Whether the client has sent all earlier replies, and waits for this outcome.
    is_awaited: bool,
    is_closed: bool,
    /// Whether the batch must not start, because the client has left.
    is_withdrawn: bool,
    client: Option<Waker>,
    store: Option<Waker>,
}

/// The client's end of the channel. Dropping it tells the store that no outcome is needed.
#[derive(Debug, Default)]
pub struct Slot(Arc<Mutex<SlotState>>);

impl Slot {
    /// Returns the store's end for a new batch. The last outcome must have been taken.
    #[inline]
    #[must_use]
    pub fn sender(&self, has_writes: bool) -> SlotSender {
        SlotSender { state: Arc::clone(&self.0), has_writes, is_done: false }
    }

    /// Polls for the batch's outcome, and the time at which the store produced it.
    #[inline]
    pub fn poll(&self, context: &Context<'_>) -> Poll<(Outcome, Instant)> {
        let mut state = self.0.lock();
        let Some(outcome) = state.outcome.take() else {
            (state.client, state.is_awaited) = (Some(context.waker().clone()), true);
            return Poll::Pending;
        };
        (state.position, state.wants_position, state.is_awaited) = (None, false, false);
        state.is_withdrawn = false;
        Poll::Ready(outcome)
    }

    /// Asks the store not to start the batch. If it has started, its outcome still arrives. A
    /// client with several batches in flight must withdraw the newest first.
    pub(crate) fn withdraw(&self) {
        self.0.lock().is_withdrawn = true;
    }

    /// Polls for the batch's position, and the earliest time to start the next batch.
    pub(crate) fn poll_position(&self, context: &Context<'_>) -> Poll<(Position, Instant)> {
        let mut state = self.0.lock();
        (state.client, state.wants_position) = (Some(context.waker().clone()), true);
        state.position.map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        (state.is_closed, state.client) = (true, None);
        state.store.take().into_iter().for_each(Waker::wake);
    }
}

/// The store's end of the channel. If it is dropped unused, the outcome of a write is unknown.
#[derive(Debug)]
pub struct SlotSender {
    state: Arc<Mutex<SlotState>>,
    has_writes: bool,
    is_done: bool,
}

impl SlotSender {
    /// Reports this batch's position, so that the client can start its next batch at time `from`.
    #[inline]
    pub fn place(&self, position: Position, from: Instant) {
        let mut state = self.state.lock();
        state.position = Some((position, from));
        state.client.iter().filter(|_| state.wants_position).for_each(Waker::wake_by_ref);
    }

    /// Stores the outcome. Returns the client's waker, which the caller must wake.
    #[inline]
    #[must_use]
    pub fn send(mut self, outcome: Outcome, now: Instant) -> Option<Waker> {
        self.finish(outcome, now)
    }

    /// Returns whether the client is ready to take the outcome.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.state.lock().is_awaited
    }

    /// Returns whether the batch must not start, because its client has left.
    #[inline]
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        let state = self.state.lock();
        // Slots are dropped in any order, and a later batch must not run without this one.
        let may_be_followed = || state.wants_position && state.position.is_some();
        state.is_withdrawn || state.is_closed && self.has_writes && !may_be_followed()
    }

    /// Returns whether the client has dropped its [`Slot`]. A later drop wakes `waker`.
    #[must_use]
    pub fn is_closed(&self, waker: &Waker) -> bool {
        let mut state = self.state.lock();
        state.store = Some(waker.clone());
        state.is_closed
    }

    #[inline]
    fn finish(&mut self, outcome: Outcome, now: Instant) -> Option<Waker> {
        self.is_done = true;
        let mut state = self.state.lock();
        (state.outcome, state.store) = (Some((outcome, now)), None);
        state.client.take()
    }
}

impl Drop for SlotSender {
    #[inline]
    fn drop(&mut self) {
        if !self.is_done {
            let stopping = Error::Unavailable(Unavailable::Stopping);
            let error = if self.has_writes { Error::Unknown } else { stopping };
            self.finish(Err(error), Instant::now()).into_iter().for_each(Waker::wake);
        }
    }
}
