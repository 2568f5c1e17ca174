//! The queue of requests that wait for working memory.
//!
//! A request reserves its estimated working memory before it is routed or submitted. Large and
//! moderate requests each start in the order of their arrival, and small ones never wait. A waiting
//! request holds no view of the keyspace, and has had no effect.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::{Error, Unavailable};
use raftkv_replica::router::Router;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use tokio::time::Instant;

use crate::requests::request::{Request, Ticket};
use crate::requests::responder::Responder;

const MODERATE: usize = 0;
const LARGE: usize = 1;

#[derive(Debug)]
struct Waiting {
    request: Request,
    reservation: Reservation,
    bytes: usize,
    since: Instant,
    /// The cancellation of a blocking command, which must not overtake it.
    unblock: Option<Ticket>,
}

#[derive(Debug)]
pub(super) struct MemoryQueue {
    budget: Arc<WorkingMemory>,
    /// Indexed by [`MODERATE`] and [`LARGE`].
    lanes: [VecDeque<Waiting>; 2],
    /// When a request last left each lane with its memory.
    advanced_at: [Instant; 2],
    /// Whether replies from the leader wait for memory. They get it first.
    yields_to_replies: bool,
}

impl MemoryQueue {
    pub(super) fn new(budget: Arc<WorkingMemory>, now: Instant) -> Self {
        Self { budget, lanes: Default::default(), advanced_at: [now; 2], yields_to_replies: false }
    }

    pub(super) fn yield_to_replies(&mut self, are_waiting: bool) {
        if std::mem::replace(&mut self.yields_to_replies, are_waiting) != are_waiting {
            self.publish();
        }
    }

    /// Returns the request if it may start now, and otherwise queues it.
    pub(super) fn admit(
        &mut self,
        mut request: Request,
        keyspace: &Keyspace,
        now: Instant,
    ) -> Option<Request> {
        if let Request::Unblock(ticket) = request {
            return (!self.hold_unblock(ticket)).then_some(request);
        }
        let Some((reservation, bytes)) = self.estimate(&mut request, keyspace) else {
            return Some(request);
        };
        let lane = if self.budget.is_large(bytes) { LARGE } else { MODERATE };
        if self.lanes[lane].is_empty() && self.try_reserve(&reservation, bytes) {
            return Some(request);
        }
        if let Request::Execute { permit, .. } = &mut request {
            // Small requests must not wait for it. The client buffer limit still counts the bytes.
            *permit = None;
        }
        let waiting = Waiting { request, reservation, bytes, since: now, unblock: None };
        self.lanes[lane].push_back(waiting);
        self.budget.set_has_waiters(true);
        None
    }

    /// Takes a request whose memory is now reserved, and its cancellation if that has arrived.
    pub(super) fn next_ready(&mut self, now: Instant) -> Option<(Request, Option<Ticket>)> {
        let lane = [LARGE, MODERATE].into_iter().find(|lane| {
            let first = self.lanes[*lane].front();
            first.is_some_and(|first| self.try_reserve(&first.reservation, first.bytes))
        })?;
        self.advanced_at[lane] = now;
        let Waiting { request, unblock, .. } = self.lanes[lane].pop_front()?;
        self.publish();
        Some((request, unblock))
    }

    /// Rejects the batches whose clients have left, wherever they stand.
    pub(super) fn withdraw(&mut self, router: &Router) {
        for lane in &mut self.lanes {
            for mut waiting in std::mem::take(lane) {
                if let Request::Execute { batch, reply, .. } = &mut waiting.request
                    && reply.withdraw_from(batch, router)
                {
                    reject(waiting.request, Unavailable::Busy);
                } else {
                    lane.push_back(waiting);
                }
            }
        }
    }

    /// Drops the first requests if their clients have left, and rejects those that have waited for
    /// `timeout` in a lane that did not move.
    pub(super) fn expire(&mut self, now: Instant, timeout: Duration) {
        for (lane, advanced_at) in self.lanes.iter_mut().zip(self.advanced_at) {
            let has_ended = |first: &mut Waiting| {
                now - first.since.max(advanced_at) >= timeout
                    || responder(&first.request).is_none_or(Responder::is_closed)
            };
            while let Some(waiting) = lane.pop_front_if(has_ended) {
                reject(waiting.request, Unavailable::Busy);
            }
        }
        self.publish();
    }

    /// Rejects all requests, at shutdown.
    pub(super) fn reject_all(&mut self) {
        for waiting in self.lanes.iter_mut().flat_map(|lane| lane.drain(..)) {
            reject(waiting.request, Unavailable::Stopping);
        }
    }

    /// Attaches a reservation to a request that needs one. Returns it and the bytes to reserve,
    /// unless they are few.
    fn estimate(&self, request: &mut Request, keyspace: &Keyspace) -> Option<(Reservation, usize)> {
        let bytes_of = |batch: &Batch| {
            let bytes = keyspace.estimate_memory(batch, self.budget.limit());
            Some(bytes).filter(|bytes| !WorkingMemory::is_small(*bytes))
        };
        match request {
            Request::Execute { batch, .. } if batch.may_need_reservation() => {
                if batch.reservation().is_none() {
                    batch.set_reservation(Reservation::new(&self.budget));
                }
                let bytes = bytes_of(batch)?;
                Some((batch.reservation()?.clone(), bytes))
            }
            Request::Block(blocking) if blocking.call.call.spec.has_memory_estimate() => {
                let bytes = bytes_of(&Batch::attempt(&blocking.call))?;
                let reservation = Reservation::new(&self.budget);
                Some((blocking.client.reservation.insert(reservation).clone(), bytes))
            }
            _ => None,
        }
    }

    fn try_reserve(&self, reservation: &Reservation, bytes: usize) -> bool {
        let yields = self.yields_to_replies || !self.lanes[LARGE].is_empty();
        !(self.yields_to_replies && self.budget.is_large(bytes))
            && reservation.try_reserve(bytes, yields)
    }

    /// Keeps a cancellation with its command if that is waiting. Returns whether it is.
    fn hold_unblock(&mut self, ticket: Ticket) -> bool {
        let is_its = |waiting: &&mut Waiting| match &waiting.request {
            Request::Block(blocking) => blocking.client.ticket == ticket,
            _ => false,
        };
        let Some(waiting) = self.lanes.iter_mut().flatten().find(is_its) else { return false };
        waiting.unblock = Some(ticket);
        true
    }

    fn publish(&self) {
        self.budget.set_has_waiters(self.has_waiters() || self.yields_to_replies);
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.is_empty())
    }
}

fn responder(request: &Request) -> Option<&Responder> {
    match request {
        Request::Execute { reply, .. } => Some(reply),
        Request::Block(blocking) => Some(&blocking.client.reply),
        _ => None,
    }
}

fn reject(request: Request, reason: Unavailable) {
    match request {
        Request::Execute { reply, .. } => reply.send(Err(Error::Unavailable(reason))),
        Request::Block(blocking) => blocking.client.reply.send(Err(Error::Unavailable(reason))),
        _ => unreachable!("only commands wait for memory"),
    }
}
