//! Reads: linearizable reads that wait for Raft's confirmation (thesis §6.4).
//!
//! A confirmed read runs once its read index is applied. It does not wait for later entries, or a
//! series of expensive ones could starve it. Cheap reads run on the event loop, within a budget per
//! iteration. Expensive reads are offloaded to a worker thread with a view of the keyspace.
//!
//! A no-op write is handled as a read. A dry run detects it on arrival, and is repeated after the
//! confirmation if entries were applied in between: only that state is known to be no older than
//! the request. If the write has an effect after all, it is proposed like any other.
//!
//! Reads run in order of arrival: confirming one also confirms all earlier ones. If a client has
//! several batches in flight, its read runs after its earlier write and before its later write is
//! applied. The commit of the later write confirms the read, as a ReadIndex round would.
//!
//! A read that would see a key after its deadline waits until the log has expired that key.

mod lease;
mod listings;
mod overdue;

use std::collections::VecDeque;

use raftkv_raft::{Raft, ReadId};
use raftkv_storage::keyspace::command::{self, Batch, EntryHeader, Position};
use raftkv_storage::keyspace::{DryRun, Lookups, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{EntryId, Index, NodeId, Payload, Term};

use super::context::ReplicaContext;
use super::outbox::{Outbox, RequestId};
use super::writes::Writes;

use lease::LeaseCheck;
pub use lease::LeaseReads;
use listings::Listings;
pub(super) use overdue::overdue_ms;
use overdue::{OverdueReads, Verdict};

/// A request that needs no log entry.
#[derive(Debug)]
pub(super) enum PendingRead {
    ReadOnly(command::Reads),
    /// A batch whose writes had no effect in a dry run, with the result of that run.
    NoopWrite(Box<Batch>, DryRun),
    /// The replies of scripts without effects, or of a blocking command that has found nothing.
    Evaluated(Vec<Reply>),
}

type Executed = (Vec<Reply>, Lookups);

#[derive(Debug)]
struct Queued {
    id: ReadId,
    request: RequestId,
    /// The index of the client's last write, which this read must see.
    after: Index,
    order: ConnectionOrder,
    /// The monotonic time of its arrival.
    arrived_ms: u64,
    read: PendingRead,
}

/// Whether a read's connection may have other batches in flight.
#[derive(Debug, Default)]
struct ConnectionOrder {
    /// Whether it follows an earlier read.
    has_predecessor: bool,
    /// Whether its position was reported, so that a later batch may follow it.
    is_placed: bool,
}

/// The reads that have no outcome yet.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// In order of arrival, and so of their IDs.
    pending: VecDeque<Queued>,
    last_id: u64,
    /// Confirmed reads that wait for a write, in order of its index. Reads that were held for an
    /// overdue key return to its front.
    behind_writes: VecDeque<Queued>,
    /// Proposed entries in log order, each with the last read that must run before it is applied.
    fences: VecDeque<(EntryId, ReadId)>,
    /// Confirmed reads with their read index, in order.
    confirmed: VecDeque<(Index, ReadId)>,
    /// The term and leader on which the pending reads rely.
    leader: Option<(Term, NodeId)>,
    lease: LeaseCheck,
    listings: Listings,
    overdue: OverdueReads,
}

impl Reads {
    pub(super) fn lease_reads(&self) -> LeaseReads {
        self.lease.counters()
    }

    /// Asks Raft to confirm a read that must see the entry at `after`. Returns false if it was
    /// redirected instead.
    pub(super) fn submit(
        &mut self,
        request: RequestId,
        read: PendingRead,
        after: Index,
        allows_follower: bool,
        cx: &mut ReplicaContext<'_>,
    ) -> bool {
        self.last_id += 1;
        let id = ReadId(self.last_id);
        let confirm = if allows_follower { Raft::read_anywhere } else { Raft::read };
        if let Err(error) = confirm(cx.raft, id) {
            cx.outbox.redirect(request, error.leader);
            return false;
        }
        let (order, arrived_ms) = (ConnectionOrder::default(), cx.clock.monotonic_ms());
        self.pending.push_back(Queued { id, request, after, order, arrived_ms, read });
        true
    }

    /// Submits a read-only batch. Reports its position, which lets the client send the next batch,
    /// only if it is certain to run in order and undivided, and its replies are small.
    pub(super) fn submit_batch(
        &mut self,
        request: RequestId,
        batch: Batch,
        header: EntryHeader,
        cx: &mut ReplicaContext<'_>,
    ) {
        let after = match batch.predecessor() {
            Some(Position::Write(_, index) | Position::Read(_, index)) if index > cx.applied() => {
                index
            }
            _ => 0,
        };
        let allows_follower = batch.allows_follower_read();
        let is_small = !batch.is_divisible() && !batch.holds_memory();
        let has_predecessor = matches!(batch.predecessor(), Some(Position::Read(..)));
        let overdue_ms = overdue_ms(cx.clock, cx.clock.monotonic_ms());
        let may_wait = cx.applier.keyspace().touches_overdue(&batch, overdue_ms);
        let reads = batch.into_parts(header).0;
        let is_placed = is_small && !reads.is_heavy() && !may_wait;
        if self.submit(request, PendingRead::ReadOnly(reads), after, allows_follower, cx)
            && let Some(queued) = self.pending.back_mut()
        {
            queued.order = ConnectionOrder { has_predecessor, is_placed };
            if is_placed {
                cx.outbox.place(request, Position::Read(cx.raft.term(), after));
            }
        }
    }

    /// Makes all pending reads run before the next entry that this leader proposes is applied.
    pub(super) fn fence(&mut self, raft: &Raft) {
        let next = EntryId { term: raft.term(), index: raft.last().index + 1 };
        self.fences.pop_back_if(|(entry, _)| *entry == next);
        self.fences.push_back((next, ReadId(self.last_id)));
    }

    pub(super) fn has_fences(&self) -> bool {
        !self.fences.is_empty()
    }

    /// Serves the reads that must not see the next committed entry. Returns false if that exceeds
    /// the budget, so that the entry must wait.
    pub(super) fn pass_fence(&mut self, writes: &mut Writes, cx: &mut ReplicaContext<'_>) -> bool {
        let next = cx.applier.unapplied(cx.raft).next().filter(|_| cx.applier.can_apply());
        if let Some(&(entry, last)) = self.fences.front()
            && let Some(next) = next.filter(|next| next.id == entry)
        {
            let header = match &next.payload {
                Payload::Command(payload) => command::decode(payload).ok().map(|it| it.0),
                Payload::Noop | Payload::Configuration(_) => None,
            };
            let fenced = self.overdue.take_fenced(last);
            self.requeue(fenced);
            if !self.serve_through(last, header.or(Some(EntryHeader::new(0, 0))), writes, cx) {
                return false;
            }
            self.fences.pop_front();
        }
        true
    }

    /// Confirms leadership for the scripts without effects whose input is now committed.
    pub(super) fn submit_script_replies(
        &mut self,
        writes: &mut Writes,
        cx: &mut ReplicaContext<'_>,
    ) {
        while let Some((request, replies)) = writes.next_script_read(cx.applied()) {
            self.submit(request, PendingRead::Evaluated(replies), 0, false, cx);
            cx.outbox.request_iteration();
        }
    }

    pub(super) fn redirect(&mut self, refused: &[ReadId], cx: &mut ReplicaContext<'_>) {
        for id in refused {
            let place = self.pending.binary_search_by_key(id, |queued| queued.id).ok();
            if let Some(queued) = place.and_then(|place| self.pending.remove(place)) {
                cx.outbox.redirect(queued.request, cx.raft.leader());
            }
        }
    }

    /// Redirects all reads if the leader has changed, because Raft may never confirm them.
    pub(super) fn sync_leader(&mut self, raft: &Raft, outbox: &mut Outbox) {
        let leader = raft.leader().map(|leader| (raft.term(), leader));
        if leader != self.leader {
            self.leader = leader;
            self.fences.clear();
            let confirmed = self.overdue.take_all().into_iter().chain(self.behind_writes.drain(..));
            for Queued { request, .. } in confirmed.chain(self.pending.drain(..)) {
                outbox.redirect(request, raft.leader());
            }
        }
    }

    /// Queues newly confirmed reads, and serves all whose read index is applied, within the budget.
    pub(super) fn serve_confirmed(
        &mut self,
        confirmed: &[ReadId],
        writes: &mut Writes,
        cx: &mut ReplicaContext<'_>,
    ) {
        self.confirmed.extend(confirmed.iter().map(|id| (cx.raft.applied(), *id)));
        let applied = cx.applied();
        // A new leader's snapshot or entry has skipped a fence. The reads will be redirected.
        if self.fences.front().is_some_and(|(entry, _)| entry.index <= applied) {
            return;
        }
        if !cx.applier.has_data() {
            return;
        }
        while let Some(&(_, id)) = self.confirmed.front().filter(|(index, _)| *index <= applied) {
            if !self.serve_through(id, None, writes, cx) {
                return;
            }
            self.confirmed.pop_front();
        }
        if !self.overdue.is_empty() {
            let released = self.overdue.advance(cx);
            self.requeue(released);
        }
        if !self.behind_writes.is_empty() {
            self.serve_through(ReadId(0), None, writes, cx);
        }
    }

    /// Makes reads that were held for an overdue key the next to run.
    fn requeue(&mut self, released: VecDeque<Queued>) {
        released.into_iter().rev().for_each(|queued| self.behind_writes.push_front(queued));
    }

    /// Serves the reads up to `last`, unless they wait for a write. Returns false if the budget
    /// ends first. At a fence, `next_entry` is the header of the entry that they must precede.
    fn serve_through(
        &mut self,
        last: ReadId,
        next_entry: Option<EntryHeader>,
        writes: &mut Writes,
        cx: &mut ReplicaContext<'_>,
    ) -> bool {
        let (applied, is_at_fence) = (cx.applied(), next_entry.is_some());
        loop {
            let queue = match (self.behind_writes.front(), self.pending.front()) {
                (Some(first), _) if first.after <= applied => &mut self.behind_writes,
                (_, Some(first)) if first.id <= last => &mut self.pending,
                _ => return true,
            };
            let Some(mut queued) = queue.pop_front_if(|_| cx.applier.has_read_budget(cx.limits))
            else {
                cx.outbox.request_iteration();
                return false;
            };
            // Defer a blocking read: its client blocks only when the iteration ends, and would miss
            // the entries that are applied until then.
            if is_at_fence && writes.blocked.call(queued.request).is_some() {
                queued.after = applied + 1;
            }
            if queued.after > applied {
                let place = self.behind_writes.partition_point(|it| it.after <= queued.after);
                self.behind_writes.insert(place, queued);
            } else if cx.leadership.is_none()
                && cx.applier.keyspace().cluster().is_closed()
                && !matches!(&queued.read, PendingRead::ReadOnly(barrier) if barrier.is_empty())
            {
                cx.outbox.redirect(queued.request, cx.raft.leader());
            } else {
                let must_run = is_at_fence && queued.order.is_placed;
                match if must_run { Verdict::Run } else { self.overdue.check(&mut queued, cx) } {
                    Verdict::Run => {
                        if let (Some(entry), PendingRead::ReadOnly(reads)) =
                            (next_entry, &mut queued.read)
                        {
                            reads.precede(entry);
                        }
                        let replies = execute(queued.request, &mut queued.read, writes, cx);
                        self.finish(queued.request, queued.read, replies, writes, cx);
                    }
                    Verdict::Hold => self.overdue.hold(queued),
                    Verdict::Refuse => {
                        cx.outbox
                            .respond(queued.request, Err(Error::Unavailable(Unavailable::Busy)));
                    }
                }
            }
        }
    }

    /// Serves reads if the lease still holds. Otherwise they go back to Raft.
    pub(super) fn serve_leased(
        &mut self,
        leased: &[ReadId],
        now_us: impl FnOnce() -> u64,
        writes: &mut Writes,
        cx: &mut ReplicaContext<'_>,
    ) {
        if !leased.is_empty() && self.lease.confirm(leased, cx.raft, now_us()) {
            self.serve_confirmed(leased, writes, cx);
        }
    }

    /// Offloads the listings whose ordered index is complete.
    pub(super) fn serve_listings(&mut self, cx: &mut ReplicaContext<'_>) {
        if !self.listings.is_used() || !cx.applier.has_data() {
            return;
        }
        for (request, mut reads) in self.listings.advance(cx) {
            reads.reauthorize(cx.applier.users());
            cx.offload_reads(request, reads);
        }
    }

    /// Sends the replies. Without any, offloads the read, or proposes the write that is no longer a
    /// no-op.
    fn finish(
        &mut self,
        request: RequestId,
        read: PendingRead,
        replies: Option<Executed>,
        writes: &mut Writes,
        cx: &mut ReplicaContext<'_>,
    ) {
        match (replies, read) {
            (Some((replies, lookups)), _) => {
                cx.applier.add_lookups(lookups);
                if let Some(report) = cx.outbox.report(request) {
                    report.index = cx.applier.applied(cx.raft);
                }
                cx.outbox.respond(request, Ok(replies));
            }
            (None, PendingRead::Evaluated(replies)) => cx.outbox.respond(request, Ok(replies)),
            (None, PendingRead::ReadOnly(reads)) => {
                writes.blocked.remove(request);
                match reads.ordered_database() {
                    Some(db) => self.listings.hold(request, reads, db, cx.clock.monotonic_ms()),
                    None => cx.offload_reads(request, reads),
                }
            }
            (None, PendingRead::NoopWrite(batch, _)) => {
                writes.submit(request, *batch, cx);
                cx.outbox.request_iteration();
            }
        }
    }
}

/// Runs a read. Returns `None` if it must be offloaded, is no longer a no-op write, or already has
/// its replies.
fn execute(
    request: RequestId,
    read: &mut PendingRead,
    writes: &Writes,
    cx: &mut ReplicaContext<'_>,
) -> Option<Executed> {
    match read {
        PendingRead::ReadOnly(reads) => {
            reads.reauthorize(cx.applier.users());
            let is_cheap = cx.applier.admit_reads(reads, writes.blocked.call(request), cx.limits);
            is_cheap.then(|| cx.applier.keyspace().read_counted(reads, cx.clock.now_ms()))
        }
        PendingRead::NoopWrite(batch, dry_run) => match dry_run.take(cx.applier.keyspace()) {
            Some(replies) => Some((replies, dry_run.lookups())),
            None => {
                let (header, cost_max) = (cx.stamp(), cx.limits.entries_on_loop());
                cx.applier.keyspace().dry_run_replies(batch, header, cost_max)
            }
        },
        PendingRead::Evaluated(_) => None,
    }
}
