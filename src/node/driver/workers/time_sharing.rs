//! Time sharing among offloaded reads, so that long ones delay no others.
//!
//! A read gives up its slot after each time slice, and queues for it again (round robin). It also
//! lends the working memory that it has reserved and does not use. It stops at its deadline, or
//! when its client has left.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::command::Supervisor;
use raftkv_storage::keyspace::memory::{Loan, Reservation};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::requests::client::Responder;

const TIME_SLICE: Duration = Duration::from_millis(20);
/// A read lends its unused memory only after running this long; a short one soon needs it back.
const LENDING_AGE_MIN: Duration = Duration::from_millis(100);
/// How often a paused read checks its deadline, its client and the free memory.
const WAKE_INTERVAL: Duration = Duration::from_millis(5);

/// The limits that all offloaded reads of a node share.
#[derive(Clone, Debug)]
pub(super) struct ReadPool {
    /// A read runs only while it holds a permit of this semaphore.
    pub(super) slots: Arc<Semaphore>,
    /// A paused read keeps its thread. A read that gets none of these permits is not paused.
    pub(super) threads: Arc<Semaphore>,
}

#[derive(Debug)]
pub(super) struct TimeShare {
    started: Instant,
    /// Only the read's own thread locks it.
    state: Mutex<RunningRead>,
}

#[derive(Debug)]
struct RunningRead {
    pool: ReadPool,
    reply: Responder,
    reservation: Option<Reservation>,
    slot: Option<OwnedSemaphorePermit>,
    slice_started: Instant,
    thread: Option<OwnedSemaphorePermit>,
    loan: Option<Loan>,
    /// Whether the read has reported all its memory use. A pipeline does not report its replies.
    is_memory_known: bool,
}

impl TimeShare {
    pub(super) fn new(
        pool: ReadPool,
        slot: OwnedSemaphorePermit,
        reply: Responder,
        reservation: Option<Reservation>,
    ) -> Self {
        let started = Instant::now();
        let state = RunningRead {
            pool,
            reply,
            reservation,
            slot: Some(slot),
            slice_started: started,
            thread: None,
            loan: None,
            is_memory_known: true,
        };
        Self { started, state: Mutex::new(state) }
    }

    /// Releases the read's resources.
    pub(super) fn into_responder(self) -> Responder {
        self.state.into_inner().unwrap_or_else(PoisonError::into_inner).reply
    }
}

impl Supervisor for TimeShare {
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn may_continue(&self, bytes: Option<usize>, deadline_ms: u64) -> bool {
        let state = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let must_stop =
            |state: &RunningRead| self.now_ms() > deadline_ms || state.has_client_left();
        if must_stop(state) {
            return false;
        }
        state.is_memory_known &= bytes.is_some();
        if state.slice_started.elapsed() >= TIME_SLICE {
            state.end_slice(bytes.filter(|_| self.started.elapsed() >= LENDING_AGE_MIN));
        }
        while let Some(loan) = &mut state.loan
            && bytes.is_none_or(|bytes| bytes > loan.kept_bytes())
        {
            if loan.try_reclaim() {
                state.loan = None;
            } else if must_stop(state) {
                return false;
            } else {
                // Free the slot, so that the reads that borrowed the memory can finish.
                state.slot = None;
                thread::park_timeout(WAKE_INTERVAL);
            }
        }
        state.slot.is_some() || state.wait_for_slot(must_stop)
    }
}

impl RunningRead {
    fn has_client_left(&self) -> bool {
        self.reply.0.is_closed() || self.reservation.as_ref().is_some_and(Reservation::is_abandoned)
    }

    /// Gives up the slot, and the working memory beyond `kept_bytes`, if the read may be paused.
    fn end_slice(&mut self, kept_bytes: Option<usize>) {
        if self.thread.is_none() {
            self.thread = Arc::clone(&self.pool.threads).try_acquire_owned().ok();
        }
        if self.thread.is_some() {
            self.slot = None;
            if self.loan.is_none() && self.is_memory_known {
                self.loan = kept_bytes.and_then(|bytes| self.reservation.as_ref()?.lend(bytes));
            }
        }
    }

    /// Blocks until the read has a slot. Returns false if it must stop instead.
    fn wait_for_slot(&mut self, must_stop: impl Fn(&Self) -> bool) -> bool {
        let mut acquire = pin!(Arc::clone(&self.pool.slots).acquire_owned());
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        while !must_stop(self) {
            if let Poll::Ready(slot) = acquire.as_mut().poll(&mut Context::from_waker(&waker)) {
                (self.slot, self.slice_started) = (slot.ok(), Instant::now());
                return true;
            }
            thread::park_timeout(WAKE_INTERVAL);
        }
        false
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
