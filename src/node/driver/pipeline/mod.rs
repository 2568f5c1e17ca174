//! The request pipeline: the stages between the node handle and the replica.
//!
//! ```text
//! local clients ──► group commit ──┬─────────────┬──► admission ──► pending ──► replica
//!                        ▲         └──► router ──┤
//! followers ──► router ──┘                       └──► leader
//! ```
//!
//! A local request takes the router's branch if it may need forwarding. It passes group commit
//! first, so a follower sends one packet per batch. On the leader, forwarded requests share batches
//! with all others. After group commit, a request that needs much working memory waits for it.
//!
//! A write whose client has left is withdrawn from whichever stage it waits in, and never starts.

mod blocked;
mod followers;
mod forwarding;
mod memory_queue;
mod offers;
mod pending;
mod replies;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::metrics::Defence;
use raftkv_frontends::{Error, Unavailable};
use raftkv_raft::Role;
use raftkv_replica::event_loop::{Admission, Capacity};
use raftkv_replica::router::{LONG_PAUSE_MS, WITHDRAWN};
use raftkv_replica::{Effects, Input, Replica};
use raftkv_storage::types::NodeId;
use raftkv_transport::forward;
use tokio::time::Instant;

use super::workers::Workers;
use crate::disk::Disk;
use crate::disk::snapshots::Snapshots;
use crate::process::clock;
use crate::requests::group_commit::BatchId;
use crate::requests::request::{BlockingRequest, Control, Request, Ticket};
use crate::shared::NodeShared;
use followers::FollowerProgress;
pub(crate) use forwarding::Forwarding;
use memory_queue::MemoryQueue;
use pending::{PendingRequests, Submission};
use replies::Replies;

/// The maximum of postponed writes retried per iteration: more than usually arrive in one, so that
/// the queue drains.
const RETRIES_MAX: usize = 4096;
/// The stages are searched for clients that have left only while a request has waited this long.
const WITHDRAWAL_AGE: Duration = Duration::from_millis(30);

/// The parts of the node that the pipeline uses during one iteration.
pub(super) struct PipelineContext<'a> {
    pub(super) replica: &'a mut Replica,
    pub(super) disk: &'a Disk,
    pub(super) snapshots: &'a Snapshots,
    pub(super) workers: &'a Workers,
    /// The start of the iteration, and [`clock::now_us`] at that time.
    pub(super) now: Instant,
    pub(super) now_us: u64,
}

impl PipelineContext<'_> {
    fn capacity(&self) -> Capacity {
        Capacity::of(self.replica, || self.disk_capacity())
    }

    /// Returns the capacity of the disk for more writes, which is the input of admission control.
    fn disk_capacity(&self) -> Capacity {
        let log_bytes = self.replica.raft().bytes_above_snapshot();
        if self.disk.is_full() {
            Capacity::Exhausted(Unavailable::NoSpace)
        } else if self.snapshots.is_stuck(log_bytes) {
            Capacity::Exhausted(Unavailable::Overloaded)
        } else if self.disk.is_behind() || !self.snapshots.lets_grow(log_bytes) {
            Capacity::Throttled
        } else {
            Capacity::Available
        }
    }

    /// Checks a blocking write, such as BLPOP. Its entry is small, so only the hard limits apply.
    fn check_blocking_write(&self) -> Result<(), Unavailable> {
        let is_overdue = || self.snapshots.is_overdue(self.replica.raft().bytes_above_snapshot());
        match self.capacity() {
            Capacity::Exhausted(reason) => Err(reason),
            Capacity::Throttled if is_overdue() => Err(Unavailable::Overloaded),
            _ => Ok(()),
        }
    }
}

/// All requests that have been received and not yet answered.
#[derive(Debug)]
pub(super) struct RequestPipeline {
    shared: Arc<NodeShared>,
    replies: Replies,
    forwarding: Forwarding,
    memory: MemoryQueue,
    admission: Admission<Submission, Instant>,
    pending: PendingRequests,
    followers: FollowerProgress,
    /// A reused buffer for the batch that is due.
    batch: VecDeque<(Request, BatchId)>,
    /// The requests that the driver handles itself.
    pub(super) controls: VecDeque<Control>,
    /// Whether a job was submitted after the replica's last iteration.
    needs_iteration: bool,
    /// Whether the router's current hold has been counted.
    has_counted_hold: bool,
    /// Whether the leader was withholding a queue at the last tick.
    withholds_jobs: bool,
}

impl RequestPipeline {
    pub(super) fn new(forwarding: Forwarding, shared: Arc<NodeShared>, now: Instant) -> Self {
        Self {
            replies: Replies::new(Arc::clone(&shared)),
            memory: MemoryQueue::new(Arc::clone(&shared.working_memory), now),
            shared,
            forwarding,
            admission: Admission::new(now),
            pending: PendingRequests::default(),
            followers: FollowerProgress::default(),
            batch: VecDeque::new(),
            controls: VecDeque::new(),
            needs_iteration: false,
            has_counted_hold: false,
            withholds_jobs: false,
        }
    }

    /// Returns when the pipeline needs the next iteration, if no event arrives.
    pub(super) fn wake_at(&self, now: Instant) -> Option<Instant> {
        let due_at = self.shared.group_commit.arm(now);
        if self.needs_iteration { Some(now) } else { due_at }
    }

    /// Returns whether requests wait for memory, the disk or a backoff. Only ticks retry those.
    pub(super) fn needs_ticks(&self) -> bool {
        self.memory.has_waiters() || self.admission.has_postponed() || self.forwarding.needs_ticks()
    }

    /// Waits for a job of the router to end on a worker thread. Cancel-safe.
    pub(super) async fn job_finished(&mut self, replica: &Replica) {
        self.forwarding.job_finished(replica).await;
    }

    pub(super) fn handle_forwarded(
        &mut self,
        (peer, event): (NodeId, forward::Event),
        replica: &mut Replica,
    ) {
        self.forwarding.handle_event(peer, event, replica);
        self.memory.yield_to_replies(self.forwarding.lacks_memory());
    }

    pub(super) fn note_pause(&mut self, pause: Duration) {
        let paused_ms = pause.as_millis().try_into().unwrap_or(u64::MAX);
        self.forwarding.router.note_pause(paused_ms);
        if paused_ms >= LONG_PAUSE_MS {
            self.shared.disruptions.note_pause(pause);
            self.has_counted_hold = true;
            let action = format!("holding writes, as this process was paused for {paused_ms} ms");
            self.record(Defence::Hold, &action);
        }
    }

    fn record(&self, defence: Defence, action: &str) {
        self.shared.metrics.defences.record(defence, &action);
    }

    /// Records the defences that the router has begun by itself.
    fn record_router_defences(&mut self) {
        let is_holding = self.forwarding.router.is_holding_writes();
        if !std::mem::replace(&mut self.has_counted_hold, is_holding) && is_holding {
            self.record(Defence::Hold, "holding writes until Sentinel clients have left");
        }
        for _ in 0..self.forwarding.router.take_repeats() {
            self.record(Defence::Repeat, "asking a follower to repeat a write that was delayed");
        }
    }

    /// Withdraws the writes of clients that have left from all stages.
    fn withdraw(&mut self, context: &mut PipelineContext<'_>) {
        let old = context.now.checked_sub(WITHDRAWAL_AGE).unwrap_or(context.now);
        if self.forwarding.router.is_disrupted() || self.forwarding.has_older(old) {
            self.forwarding.withdraw();
        }
        let router = &self.forwarding.router;
        if self.pending.has_older(old) {
            self.pending.withdraw(context.replica, router);
        }
        self.memory.withdraw(router);
        self.admission.withdraw(|write| write.reply.withdraw_from(&mut write.batch, router));
    }

    /// Returns whether this node leads, and waits after a pause for clients that may have left.
    fn holds_writes(&self, replica: &Replica) -> bool {
        self.forwarding.router.is_holding_writes() && replica.raft().role() == Role::Leader
    }

    fn capacity(&self, context: &PipelineContext<'_>) -> Capacity {
        match context.capacity() {
            Capacity::Available if self.holds_writes(context.replica) => Capacity::Yielding,
            capacity => capacity,
        }
    }

    pub(super) fn leader_silence_ms(&self) -> Option<u64> {
        self.forwarding.leader_silence_ms()
    }

    pub(super) fn tick(&mut self, request_timeout: Duration, context: &mut PipelineContext<'_>) {
        self.admission.observe(context.capacity(), context.now);
        self.admission.report_disk(context.disk_capacity(), context.replica, context.now);
        let data_bytes = context.replica.keyspace().used_memory();
        self.shared.working_memory.set_limit(self.shared.limits.working_memory_bytes(data_bytes));
        let withheld_jobs =
            std::mem::replace(&mut self.withholds_jobs, context.replica.withholds_jobs());
        if self.withholds_jobs && !withheld_jobs {
            self.record(
                Defence::Withhold,
                "withholding the jobs of a queue, which fail at maxmemory",
            );
        }
        self.withdraw(context);
        self.memory.expire(context.now, request_timeout);
        self.pending.expire(context.now, request_timeout);
        self.forwarding.tick(context.replica, request_timeout);
        self.memory.yield_to_replies(self.forwarding.lacks_memory());
    }

    /// Submits postponed writes, then the batch that is due, if any.
    pub(super) fn submit(
        &mut self,
        arrivals: impl Iterator<Item = Request>,
        context: &mut PipelineContext<'_>,
    ) {
        if self.admission.has_postponed() || context.disk.is_full() {
            self.retry_postponed(context);
        }
        while let Some((request, unblock)) = self.memory.next_ready(context.now) {
            for request in std::iter::once(request).chain(unblock.map(Request::Unblock)) {
                self.dispatch(request, BatchId::None, context);
            }
        }
        self.drain_router(context);
        self.shared.group_commit.take_due(arrivals, &mut self.batch, context.now);
        if !self.batch.is_empty() {
            // Other threads add requests while this one is stalled. With the time from the start of
            // the iteration, their TTLs would start before they were sent.
            let now_us = clock::now_us();
            context.replica.handle(Input::Clocks(clock::wall_ms(), now_us));
            let stall_us = now_us.saturating_sub(context.now_us);
            if stall_us >= LONG_PAUSE_MS * 1_000 {
                self.note_pause(Duration::from_micros(stall_us));
            }
        }
        while let Some((mut request, batch_id)) = self.batch.pop_front() {
            if let Request::Execute { batch, reply, .. } = &mut request
                && reply.withdraw_from(batch, &self.forwarding.router)
                && let Request::Execute { reply, .. } = request
            {
                self.replies.send(reply, Err(WITHDRAWN), batch_id);
                continue;
            }
            if let Some(parts) = request.unmerge(context.replica) {
                self.replies.record(batch_id);
                parts.into_iter().for_each(|part| self.dispatch(part, BatchId::None, context));
                continue;
            }
            match self.memory.admit(request, context.replica.keyspace(), context.now) {
                Some(request) => self.dispatch(request, batch_id, context),
                None => {
                    self.record(Defence::Throttle, "a request waits for working memory");
                    self.replies.record(batch_id);
                }
            }
        }
        self.drain_router(context);
        let is_full = context.disk.is_full() || context.replica.awaits_evictions();
        if is_full || self.admission.has_postponed() {
            self.shared.group_commit.record_write_stall(context.now);
        }
    }

    fn retry_postponed(&mut self, context: &mut PipelineContext<'_>) {
        self.admission.observe(context.capacity(), context.now);
        self.admission.report_disk(context.disk_capacity(), context.replica, context.now);
        for _ in 0..RETRIES_MAX {
            match self.admission.retry(self.capacity(context), context.now) {
                ControlFlow::Continue(Some(write)) => {
                    self.pending.submit(context.replica, write, context.now);
                }
                ControlFlow::Continue(None) => {}
                ControlFlow::Break(()) => break,
            }
        }
    }

    /// Takes the outcomes out of `effects` and delivers them. `is_listening` means that this node
    /// has subscribers or tracking clients.
    pub(super) fn complete(
        &mut self,
        effects: &mut Effects,
        is_listening: bool,
        context: &mut PipelineContext<'_>,
    ) {
        for &request in &effects.blocked {
            if let Some(job) = self.pending.notify_blocked(request) {
                self.forwarding.notify_blocked(job, request, context.replica);
            }
        }
        for (request, position) in &effects.positions {
            self.pending.place(*request, *position);
        }
        if !effects.outcomes.is_empty() {
            for (request, outcome) in effects.outcomes.drain(..) {
                self.pending.complete(request, outcome, &mut self.replies);
            }
        }
        if !effects.offloaded_reads.is_empty() {
            for reads in effects.offloaded_reads.drain(..) {
                self.pending.offload(reads, context.workers, &mut self.replies);
            }
        }
        self.followers.publish(context.replica.raft());
        self.needs_iteration = false;
        self.forwarding.advance(context.replica, is_listening);
        self.shared.disruptions.set_active(self.forwarding.router.is_disrupted());
        self.record_router_defences();
        if let Some(observer) = self.shared.observer.get() {
            self.forwarding.early_replies().for_each(|it| observer.reply_overtakes_changes(it));
        }
        self.drain_router(context);
        self.forwarding.flush();
        self.replies.flush(context.now);
    }

    /// Answers the held, postponed and routed requests, at shutdown.
    pub(super) fn stop(&mut self, now: Instant) {
        self.memory.reject_all();
        self.admission.reject_all();
        self.forwarding.stop(&mut self.replies, now);
        self.replies.flush(now);
        self.shared.group_commit.close();
    }

    fn drain_router(&mut self, context: &mut PipelineContext<'_>) {
        while self.forwarding.has_output()
            && let Some(job) = self.forwarding.next_local_job(&mut self.replies, context.now)
        {
            self.dispatch(job, BatchId::None, context);
            self.needs_iteration = true;
        }
    }

    /// Passes a request to the stage after group commit. A job is never routed again.
    fn dispatch(&mut self, request: Request, batch_id: BatchId, context: &mut PipelineContext<'_>) {
        let (replica, routes_all) = (&mut *context.replica, self.forwarding.routes_all());
        match request {
            Request::Execute { batch, reply, permit } => {
                let is_routed = !reply.is_job() && self.forwarding.routes(&batch);
                let submission = Submission { batch, reply, permit, batch_id };
                if is_routed {
                    self.forwarding.submit(submission, replica, context.now);
                } else {
                    self.admit(submission, context);
                }
            }
            // The router holds a blocking command and reports it as blocked, so that the end of its
            // client's input cancels it.
            Request::Block(request)
                if request.is_routed
                    || self.holds_writes(replica) && !request.client.reply.is_job() =>
            {
                self.forwarding.block(*request, replica)
            }
            Request::Block(request) => self.admit_blocking(*request, context),
            Request::Unblock(ticket) => {
                self.forwarding.unblock(ticket);
                self.pending.unblock(replica, ticket);
            }
            Request::Administer { action, reply } => {
                replica.handle(Input::Administer(self.pending.register_admin(reply), action));
            }
            Request::ChangeMembers { request, reply } => {
                replica.handle(Input::ChangeMembers(self.pending.register_admin(reply), *request));
            }
            Request::WatchFollowers { reply } if routes_all => {
                self.forwarding.watch_followers(reply, replica);
            }
            Request::WatchFollowers { reply } => {
                replica.handle(Input::ReplicateToAll);
                let _ = reply.send(self.followers.subscribe(replica.raft()));
            }
            Request::Control(control) => self.controls.push_back(control),
        }
    }

    fn admit(&mut self, submission: Submission, context: &mut PipelineContext<'_>) {
        let now = context.now;
        if !submission.batch.has_writes() {
            return self.pending.submit(context.replica, submission, now);
        }
        let capacity = self.capacity(context);
        if matches!(capacity, Capacity::Throttled) {
            self.record(Defence::Throttle, "writes wait for the disk, a snapshot or the followers");
        }
        if let Some(write) = self.admission.admit(submission, capacity, now) {
            self.pending.submit(context.replica, write, now);
        }
    }

    fn admit_blocking(&mut self, request: BlockingRequest, context: &mut PipelineContext<'_>) {
        let BlockingRequest { call, origin, client, .. } = request;
        if call.call.spec.is_write()
            && let Err(reason) = context.check_blocking_write()
        {
            return client.reply.send(Err(Error::Unavailable(reason)));
        }
        let (ticket, replica) = (client.ticket, &mut *context.replica);
        let id = self.pending.register_blocking(client);
        match ticket {
            Ticket::Job(job) => {
                self.forwarding.router.start_blocking(job, id, call, origin, replica)
            }
            Ticket::Client(_) => replica.block(id, call, origin, None),
        }
    }
}

impl Drop for RequestPipeline {
    /// Ends the requests that arrive after a fatal error.
    fn drop(&mut self) {
        self.shared.group_commit.close();
    }
}
