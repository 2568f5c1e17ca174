//! The queue of requests that wait for working memory.
//!
//! A request reserves its estimated working memory before it is routed or submitted. Large and
//! moderate requests each start in the order of their arrival, and small ones never wait. A waiting
//! request holds no view of the keyspace, and has had no effect.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};

use super::host::{Event, Host};
use super::request::{Client, Request};
use super::table::Table;
use crate::event_loop::Time;
use crate::router::Work;
use crate::state_machine::RequestId;

const MODERATE: usize = 0;
const LARGE: usize = 1;

#[derive(Debug)]
struct Waiting {
    id: RequestId,
    reservation: Reservation,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct MemoryQueue<T> {
    budget: Arc<WorkingMemory>,
    /// Indexed by [`MODERATE`] and [`LARGE`].
    lanes: [VecDeque<Waiting>; 2],
    /// When a request last left each lane with its memory.
    advanced_at: [T; 2],
    /// Whether replies from the leader wait for memory. They get it first.
    yields_to_replies: bool,
}

impl<T: Time> MemoryQueue<T> {
    pub(super) fn new(budget: Arc<WorkingMemory>, now: T) -> Self {
        Self { budget, lanes: Default::default(), advanced_at: [now; 2], yields_to_replies: false }
    }

    pub(super) fn yield_to_replies(&mut self, are_waiting: bool) {
        if std::mem::replace(&mut self.yields_to_replies, are_waiting) != are_waiting {
            self.publish();
        }
    }

    /// Returns whether a request may start now, and otherwise queues it.
    pub(super) fn admit<C: Client>(
        &mut self,
        id: RequestId,
        request: &mut Request<C>,
        host: &mut impl Host<C>,
    ) -> bool {
        let Some((reservation, bytes)) = self.estimate(request, host.replica().keyspace()) else {
            return true;
        };
        let lane = if self.budget.is_large(bytes) { LARGE } else { MODERATE };
        if self.lanes[lane].is_empty() && self.try_reserve(&reservation, bytes) {
            return true;
        }
        // Small requests must not wait for its permit. The client buffer limit still counts it.
        request.permit = None;
        request.next_at = None;
        host.release(request.batch.take());
        host.observe(Event::AwaitsMemory);
        self.lanes[lane].push_back(Waiting { id, reservation, bytes });
        self.publish();
        false
    }

    /// Takes a request whose memory is now reserved.
    pub(super) fn next_ready(&mut self, now: T) -> Option<RequestId> {
        let lane = [LARGE, MODERATE].into_iter().find(|lane| {
            let first = self.lanes[*lane].front();
            first.is_some_and(|first| self.try_reserve(&first.reservation, first.bytes))
        })?;
        self.advanced_at[lane] = now;
        let id = self.lanes[lane].pop_front()?.id;
        self.publish();
        Some(id)
    }

    /// Returns the first request of a lane, if its clients have disconnected, or if it has waited
    /// for `timeout` and the lane has not moved.
    pub(super) fn next_expired<C: Client<Time = T>>(
        &self,
        table: &Table<C>,
        now: T,
        timeout: Duration,
    ) -> Option<RequestId> {
        self.lanes.iter().zip(self.advanced_at).find_map(|(lane, advanced_at)| {
            let id = lane.front()?.id;
            let request = table.get(id)?;
            let is_late = request.waited(now)?.min(now - advanced_at) >= timeout;
            (is_late || request.is_closed()).then_some(id)
        })
    }

    /// Removes a request that has ended.
    pub(super) fn forget(&mut self, id: RequestId) {
        self.lanes.iter_mut().for_each(|lane| lane.retain(|waiting| waiting.id != id));
        self.publish();
    }

    /// Attaches a reservation to a request that needs one. Returns it and the bytes to reserve,
    /// unless they are few.
    fn estimate<C: Client>(
        &self,
        request: &mut Request<C>,
        keyspace: &Keyspace,
    ) -> Option<(Reservation, usize)> {
        let bytes_of = |batch: &Batch| {
            let bytes = keyspace.estimate_memory(batch, self.budget.limit());
            Some(bytes).filter(|bytes| !WorkingMemory::is_small(*bytes))
        };
        let new = || Reservation::new(&self.budget);
        let bytes = match request.work.as_mut()? {
            Work::Batch(batch) if batch.may_need_reservation() => {
                batch.set_reservation(request.reservation.get_or_insert_with(new).clone());
                bytes_of(batch)?
            }
            Work::Blocking(blocked, _) if blocked.call.spec.has_memory_estimate() => {
                bytes_of(&Batch::attempt(blocked))?
            }
            _ => return None,
        };
        Some((request.reservation.get_or_insert_with(new).clone(), bytes))
    }

    fn try_reserve(&self, reservation: &Reservation, bytes: usize) -> bool {
        let yields = self.yields_to_replies || !self.lanes[LARGE].is_empty();
        !(self.yields_to_replies && self.budget.is_large(bytes))
            && reservation.try_reserve(bytes, yields)
    }

    fn publish(&self) {
        self.budget.set_has_waiters(self.has_waiters() || self.yields_to_replies);
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.is_empty())
    }
}
