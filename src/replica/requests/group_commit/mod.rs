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
//! request. Blocking commands are never held. Nor is a batch whose connection has an earlier one in
//! flight, because the connection has already waited between the two.
//!
//! Before its gate, a read may wait for an earlier write to its key ([`ReadAfterWrite`]).

mod gate;
mod read_after_write;
#[cfg(test)]
mod tests;

use core::time::Duration;

use raftkv_storage::keyspace::command::{Batch, Merger};

use super::request::{Arrival, BatchId, Client, Permit, Request};
use crate::router::Work;
use gate::{Gate, WAIT_MAX, smooth};
use read_after_write::ReadAfterWrite;

/// The approximate limit on one connection's batches, or on ReadIndex rounds, per round trip.
const OVERLAP: u32 = 16;
/// The minimum time between two batches of one connection, or between two ReadIndex rounds.
const SPACING_MIN: Duration = Duration::from_micros(250);
/// The network counts as slow if a write takes this much longer than three syncs.
const SLOW_NETWORK: Duration = Duration::from_millis(2);

/// The requests that wait to be started. It reads no clock.
#[derive(Debug)]
pub struct GroupCommit<C: Client> {
    reads: Gate<Box<Request<C>>, C::Time>,
    writes: Gate<Box<Request<C>>, C::Time>,
    read_after_write: ReadAfterWrite<Box<Request<C>>, C::Time>,
    /// Blocking commands and cancellations, which are never held.
    others: Vec<Arrival<C>>,
    /// The average duration of an fsync.
    sync_time: Duration,
    /// The least time between two batches that are in flight together.
    read_spacing: Duration,
    write_spacing: Duration,
    merger: Merger,
    /// Whether commands may be merged into the last read, and into the last write.
    is_open: [bool; 2],
}

impl<C: Client> GroupCommit<C> {
    pub fn new(now: C::Time) -> Self {
        Self {
            reads: Gate::overlapping(now),
            writes: Gate::new(now),
            read_after_write: ReadAfterWrite::new(now),
            others: Vec::new(),
            sync_time: Duration::ZERO,
            read_spacing: SPACING_MIN,
            write_spacing: Duration::ZERO,
            merger: Merger::default(),
            is_open: [false; 2],
        }
    }

    /// Queues a blocking command, a cancellation or the request of a follower.
    pub fn push(&mut self, arrival: Arrival<C>, now: C::Time) {
        match arrival {
            Arrival::Request(request) if !request.is_blocking() => self.hold(request, now),
            arrival => self.others.push(arrival),
        }
    }

    /// Queues the commands of a local client, and leaves `batch` empty.
    #[inline]
    pub fn push_batch(
        &mut self,
        batch: &mut Batch,
        (mut client, permit): (C, Option<Permit>),
        may_merge: bool,
        now: C::Time,
    ) {
        let (is_write, conflict) = (batch.has_writes(), self.find_conflict(batch, now));
        let gate = if is_write { &mut self.writes } else { &mut self.reads };
        if may_merge
            && conflict.is_none()
            && self.is_open[usize::from(is_write)]
            && let Some(group) = gate.last_mut()
        {
            match group.merge(&mut self.merger, batch, client) {
                Ok(()) => return gate.add_client(now),
                Err(unmerged) => client = unmerged,
            }
        }
        let mut request = Request::of_batch(std::mem::take(batch), client);
        request.permit = permit;
        if let Some(number) = conflict {
            self.read_after_write.hold(request, number);
            self.reads.record_return();
        } else {
            self.hold(request, now);
            self.is_open[usize::from(is_write)] = may_merge;
        }
    }

    fn hold(&mut self, request: Box<Request<C>>, now: C::Time) {
        let follows = matches!(request.work(), Some(Work::Batch(it)) if it.predecessor().is_some());
        self.is_open[usize::from(request.is_write)] = false;
        let gate = if request.is_write { &mut self.writes } else { &mut self.reads };
        gate.push(request, now);
        if follows {
            gate.mark_urgent();
        }
    }

    /// Records the keys of a client's write. For a read, returns the batch that it must wait for.
    #[inline]
    fn find_conflict(&mut self, batch: &Batch, now: C::Time) -> Option<u64> {
        if batch.has_writes() {
            let next = self.writes.latest().0 + 1;
            self.read_after_write.add_write(batch, next, self.writes.latency, now);
            return None;
        }
        self.read_after_write.find_conflict(batch, now)
    }

    /// Returns when the next requests are due, if any are held.
    #[inline]
    pub fn due_at(&self, now: C::Time) -> Option<C::Time> {
        if !self.others.is_empty() {
            return Some(now);
        }
        let earlier = |a: Option<C::Time>, b| match (a, b) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        let reads = earlier(self.reads.due_at(self.read_spacing), self.read_after_write.due_at());
        earlier(reads, self.writes.due_at(self.write_spacing))
    }

    /// Moves the requests that are due to `due`.
    pub fn take_due(&mut self, due: &mut Vec<Arrival<C>>, now: C::Time) {
        if let Some(reads) = self.read_after_write.take_overdue(now) {
            reads.into_iter().for_each(|read| self.hold(read, now));
        }
        let is_over = |at: Option<C::Time>| at.is_some_and(|at| at <= now);
        // A blocking command usually writes, and the held writes can share its sync.
        let writes = is_over(self.writes.due_at(self.write_spacing))
            || self.others.iter().any(|arrival| matches!(arrival, Arrival::Request(_)));
        if !self.others.is_empty() {
            due.append(&mut self.others);
        }
        if writes {
            let before = self.writes.latest().0;
            self.release(true, due, now);
            let (number, clients) = self.writes.latest();
            if number > before {
                self.read_after_write.record_release(number, clients);
            }
        }
        if is_over(self.reads.due_at(self.read_spacing)) {
            self.release(false, due, now);
        }
    }

    fn release(&mut self, is_write: bool, due: &mut Vec<Arrival<C>>, now: C::Time) {
        let gate = if is_write { &mut self.writes } else { &mut self.reads };
        let mut spacing = (gate.latency / OVERLAP).max(SPACING_MIN);
        if is_write {
            let is_far = gate.latency > self.sync_time * 3 + SLOW_NETWORK;
            self.write_spacing = if is_far { self.sync_time / 2 } else { self.sync_time * 2 };
            spacing = spacing.max(self.write_spacing);
        } else {
            self.read_spacing = spacing.min(WAIT_MAX);
        }
        let next_at = Some(now + spacing);
        due.extend(gate.release(now).map(|((mut request, clients), number)| {
            (request.batch, request.next_at) =
                (Some(BatchId { is_write, number, clients }), next_at);
            Arrival::Request(request)
        }));
    }

    /// Records the replies to a request. Call it before they can reach their clients.
    pub fn record_replies(&mut self, batch: BatchId, now: C::Time) {
        let BatchId { is_write, number, clients } = batch;
        let gate = if is_write { &mut self.writes } else { &mut self.reads };
        gate.record_replies(number, clients, now);
        if is_write && let Some(reads) = self.read_after_write.record_replies(number, clients) {
            reads.into_iter().for_each(|read| self.hold(read, now));
        }
    }

    /// Records that writes are postponed or rejected, so that no read waits for them.
    pub fn record_write_stall(&mut self, now: C::Time) {
        self.read_after_write.record_stall(now);
    }

    pub fn record_sync(&mut self, duration: Duration) {
        smooth(&mut self.sync_time, duration);
    }

    /// Removes all held requests, at shutdown.
    pub fn take_all(&mut self) -> impl Iterator<Item = Box<Request<C>>> {
        let batches = self.reads.clear().chain(self.writes.clear());
        let blocking = self.others.drain(..).filter_map(|arrival| match arrival {
            Arrival::Request(request) => Some(request),
            Arrival::Cancel(_) => None,
        });
        batches.chain(self.read_after_write.take_all()).chain(blocking)
    }
}
