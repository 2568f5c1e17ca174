//! Writes: proposes log entries for requests, and replies once they are applied.
//!
//! Every entry that the replica proposes passes [`Writes::propose`]. While a script job runs, no
//! entry may be proposed (see `scripts`): client writes are held, and all other proposals wait for
//! a later iteration.

mod attempts;
mod blocked;
pub(super) mod capacity;
mod claims;
mod handouts;
mod learners;
mod loan;
mod memory;
mod pending;
mod scripts;
mod wakeups;

use std::sync::Arc;

use bytes::Bytes;
use raftkv_raft::{NotLeader, Raft, Role, Write};
use raftkv_storage::health::Health;
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, Position, time_entry};
use raftkv_storage::keyspace::memory::{HandoutRoute, OUT_OF_MEMORY};
use raftkv_storage::keyspace::waits::{BlockedCall, WaitQueue, is_nothing};
use raftkv_storage::keyspace::{Keyspace, Reply, reshard};
use raftkv_storage::types::{EntryId, Index, NodeId};

use super::applier::{Applied, Applier, Part, PendingWrite, audited_requester};
use super::build_window::step_elements;
use super::context::{Common, ReplicaContext};
use super::leadership::last_step;
use super::outbox::{Outbox, RequestId};
use super::peers::Peers;

use blocked::{BlockedClients, Selection};
use handouts::QueueWatch;
use learners::Learners;
use memory::Backpressure;
use pending::PendingWrites;
use scripts::{Queued, ScriptResult, Scripts};

pub(crate) use attempts::AttemptFence;
pub use memory::explain_shortage;
pub use scripts::{
    QUEUE_TIMEOUT_MS as SCRIPT_QUEUE_TIMEOUT_MS, ScriptControl, ScriptWork, ScriptsDone,
};
pub(crate) use wakeups::Wakeups;

/// If a script's replies exceed this size, its client may not pipeline the next batch behind it.
/// This bounds the memory of the client's replies.
const PLACED_REPLY_BYTES_MAX: usize = 16 << 10;
/// Evictions are proposed before each write of this size, and otherwise once per iteration.
const LARGE_WRITE_BYTES: usize = 64 << 10;
/// The entries that one iteration may propose to evict keys.
const EVICTION_ENTRIES_MAX: usize = 8;

/// The requests that wait for a log entry, for data or for the script thread.
#[derive(Debug)]
pub(crate) struct Writes {
    pending: PendingWrites,
    pub(super) blocked: BlockedClients,
    pub(super) attempts: AttemptFence,
    scripts: Scripts,
    pub(super) queues: QueueWatch,
    backpressure: Backpressure,
    learners: Learners,
}

/// Proposals.
impl Writes {
    pub(super) fn new(raft: &Raft) -> Self {
        Self {
            pending: PendingWrites::default(),
            blocked: BlockedClients::default(),
            attempts: AttemptFence::default(),
            scripts: Scripts::default(),
            queues: QueueWatch::default(),
            backpressure: Backpressure::default(),
            learners: Learners::new(raft),
        }
    }

    pub(super) fn note_replayed(&mut self, replayed: &raftkv_raft::Replayed) {
        self.learners.note_replayed(replayed);
    }

    /// Returns false while a script job needs the log to stay as it is.
    pub(super) fn can_propose(&self) -> bool {
        !self.scripts.is_running()
    }

    pub(super) fn withholds_jobs(&self) -> bool {
        self.queues.handouts.withholds_any()
    }

    pub(super) fn awaits_evictions(&self) -> bool {
        self.backpressure.holds_writes
    }

    /// Appends a payload to Raft's log. [`Writes::can_propose`] must hold.
    pub(super) fn propose(&self, payload: Bytes, raft: &mut Raft) -> Result<EntryId, NotLeader> {
        assert!(self.can_propose(), "an entry was proposed during a script job");
        raft.propose(payload)
    }

    /// Adds the blocked clients that a write may unblock, and
    /// appends it. While scripts run or evictions are behind, holds it instead. A transaction that
    /// may reach a limit runs like a script. Returns false if it was refused.
    pub(super) fn submit(
        &mut self,
        request: RequestId,
        mut batch: Batch,
        cx: &mut ReplicaContext<'_>,
    ) -> bool {
        if self.scripts.has_thread()
            && cx.leadership.is_some()
            && cx.applier.keyspace().needs_speculation(&batch, cx.limits.logged_value_bytes())
        {
            self.submit_script(request, batch, cx);
            return true;
        }
        let is_control = reshard::is_control(&batch);
        let waits = self.scripts.holds_writes() || self.backpressure.holds_writes;
        if !self.can_propose() || (waits || cx.is_paused()) && !is_control {
            self.scripts.hold(request, batch);
            return true;
        }
        if !self.attempts.admit(batch.dedup_id(), cx.raft.term()) {
            cx.outbox.redirect(request, cx.raft.leader());
            return false;
        }
        if let Some(Position::Logged(id)) = batch.predecessor()
            && !cx.leadership.as_ref().is_some_and(|it| it.has_logged(id))
        {
            cx.outbox.redirect(request, cx.raft.leader());
            return false;
        }
        let maxmemory = match capacity::check(&batch, cx) {
            Ok(maxmemory) => maxmemory,
            Err(reply) => {
                cx.outbox.respond(request, Ok(vec![reply]));
                return false;
            }
        };
        match self.queues.handouts.route(&batch, cx.applier.keyspace()) {
            HandoutRoute::Speculate if self.scripts.has_thread() && cx.leadership.is_some() => {
                self.scripts.submit(request, batch, cx.clock, cx.outbox);
                return true;
            }
            HandoutRoute::Refuse if cx.leadership.is_some() => {
                cx.outbox.respond(request, Ok(vec![OUT_OF_MEMORY; batch.len()]));
                return false;
            }
            _ => {}
        }
        if cx.applier.keyspace().cache_bytes() > 0 && batch.size() >= LARGE_WRITE_BYTES {
            self.evict(Some(&batch), cx);
        }
        let served = self.blocked.attach(&mut batch, cx.entry_bytes_max());
        let (dedup_id, is_small) = (batch.dedup_id(), !batch.holds_memory());
        let is_appended = self.append(request, batch, served, cx);
        if let Some(leadership) = cx.leadership.as_mut().filter(|_| is_control) {
            leadership.last_step = last_step(cx.raft, cx.applier);
        }
        match (cx.leadership.as_mut().filter(|_| is_appended), dedup_id) {
            (Some(leadership), Some(id)) => {
                leadership.note_logged(id, cx.limits.forwarding_entries())
            }
            (Some(_), None) if is_small => report_write_position(request, cx),
            _ => {}
        }
        if let Some(bytes) = maxmemory.filter(|_| is_appended) {
            capacity::propose_maxmemory(bytes, self, cx);
        }
        is_appended
    }

    /// Proposes a request's batch, which also serves the blocked clients in `served`. Returns false
    /// if this node does not lead, after redirecting all of them.
    pub(super) fn append(
        &mut self,
        request: RequestId,
        batch: Batch,
        served: Vec<RequestId>,
        cx: &mut ReplicaContext<'_>,
    ) -> bool {
        self.append_stamped(request, batch, served, cx.stamp(), cx)
    }

    fn append_stamped(
        &mut self,
        request: RequestId,
        batch: Batch,
        served: Vec<RequestId>,
        header: EntryHeader,
        cx: &mut ReplicaContext<'_>,
    ) -> bool {
        let (requester, bytes, origin) = (audited_requester(&batch), batch.size(), batch.origin());
        let (keyspace, is_transaction) = (cx.applier.keyspace(), batch.is_atomic());
        let growth = keyspace.defers_eviction().then(|| keyspace.estimate_growth(&batch));
        let (mut leading_reads, payload) = batch.into_parts(header);
        leading_reads.precede(header);
        let payload = payload.expect("a batch with writes has a payload");
        match self.propose(payload, cx.raft) {
            Ok(entry) => {
                self.pending.push(PendingWrite {
                    entry,
                    request,
                    origin,
                    is_transaction,
                    leading_reads,
                    served,
                    served_replies: Vec::new(),
                    script_replies: None,
                    parts: Vec::new(),
                });
                cx.applier.audit.note_proposal(entry, requester);
                self.learners.note_entry(entry.index, bytes);
                if let Some(growth) = growth {
                    self.backpressure.note_entry(growth, cx);
                }
                true
            }
            Err(error) => {
                for request in served.into_iter().chain([request]) {
                    cx.outbox.redirect(request, error.leader);
                }
                false
            }
        }
    }

    /// Proposes the entries that are due without a request, and decides what learners are sent.
    pub(super) fn advance(&mut self, cx: &mut ReplicaContext<'_>) {
        self.build_indexes(cx);
        self.expire_keys(cx);
        self.retry_blocked(cx);
        self.serve_woken(cx);
        if cx.applier.keyspace().cache_bytes() > 0 {
            self.evict(None, cx);
        }
        self.learners.advance(cx.raft, cx.applier, cx.peers);
    }

    /// Proposes the evictions that the unapplied entries and the write `next` need.
    #[inline(never)]
    fn evict(&self, next: Option<&Batch>, cx: &mut ReplicaContext<'_>) {
        let may_propose = self.can_propose() && !cx.raft.is_transferring();
        let Some(leadership) = cx.leadership.as_mut().filter(|_| may_propose) else { return };
        let (evictor, keyspace) = (&mut leadership.evictor, cx.applier.keyspace());
        let keys_max = cx.limits.entries_on_loop().div_ceil(2 * EVICTION_ENTRIES_MAX).max(1);
        let unapplied = cx.applier.unapplied(cx.raft).take(keys_max);
        let bytes = unapplied.map(|entry| entry.payload.size()).sum();
        for _ in 0..EVICTION_ENTRIES_MAX {
            let batch = evictor.plan(keyspace, cx.raft.last().index + 1, bytes, next, keys_max);
            let payload = batch.and_then(|it| it.into_parts(cx.clock.stamp(*cx.limits)).1);
            if payload.is_none_or(|payload| self.propose(payload, cx.raft).is_err()) {
                break;
            }
        }
    }

    fn build_indexes(&self, cx: &mut ReplicaContext<'_>) {
        let Some(leadership) = cx.leadership.as_mut().filter(|_| self.can_propose()) else {
            return;
        };
        let window = &mut leadership.build_window;
        if !cx.applier.keyspace().is_building_index() {
            return window.reset();
        }
        let (applied, now_ms) = (cx.applier.applied(cx.raft), cx.clock.monotonic_ms());
        window.update(applied, cx.raft.committed(), cx.peers.longest_apply_lag_ms());
        while window.is_open(applied, now_ms) {
            let step = Batch::building_index(step_elements(cx.limits));
            let payload = step.into_parts(cx.clock.stamp(*cx.limits)).1;
            let Some(Ok(entry)) = payload.map(|it| self.propose(it, cx.raft)) else { break };
            window.note_proposal(entry.index, now_ms);
        }
    }

    /// Proposes an entry that advances log time, if a key is due to expire.
    fn expire_keys(&self, cx: &mut ReplicaContext<'_>) {
        let Some(leadership) = cx.leadership.as_mut().filter(|_| self.can_propose()) else {
            return;
        };
        let deadline = cx.applier.keyspace().next_deadline();
        let is_due = deadline.is_some_and(|deadline| deadline <= cx.clock.now_ms());
        if is_due && leadership.time_entry.is_none() {
            let payload = time_entry(cx.clock.stamp(*cx.limits));
            leadership.time_entry = self.propose(payload, cx.raft).ok();
        }
    }

    /// Returns the wall-clock time at which [`Writes::advance`] has something to propose.
    pub(super) fn wake_at_ms(&self, common: &Common, applier: &Applier) -> Option<u64> {
        let leadership = common.leadership.as_ref().filter(|_| self.can_propose())?;
        if (self.blocked.has_ready() || self.blocked.wakeups.is_due())
            && !applier.is_offloaded()
            && !leadership.is_paused(&common.raft, applier)
        {
            return Some(0);
        }
        if common.raft.is_transferring() {
            return None;
        }
        let (keyspace, window) = (applier.keyspace(), &leadership.build_window);
        if keyspace.is_building_index()
            && window.is_open(applier.applied(&common.raft), common.clock.monotonic_ms())
        {
            return Some(0);
        }
        if leadership.time_entry.is_some() {
            return None;
        }
        if keyspace.cache_bytes() > 0 && leadership.evictor.is_due(keyspace) {
            return Some(0);
        }
        let wait_ms = applier.keyspace().next_deadline()?.saturating_sub(common.clock.now_ms());
        Some(common.clock.wall_ms().saturating_add(wait_ms))
    }

    /// Adds the memory figures, and the alarms about this node's and the learners' memory.
    pub(super) fn check(
        &self,
        raft: &Raft,
        keyspace: &Keyspace,
        peers: &Peers,
        health: &mut Health,
    ) {
        memory::check(keyspace, health);
        health.alarms.extend(learners::alarms(raft, keyspace, peers));
    }
}

/// Outcomes.
impl Writes {
    /// Follows an iteration's changes to the log.
    pub(super) fn observe(&mut self, write: &Write, outbox: &mut Outbox) {
        self.learners.note_entries(write.entries.iter());
        if write.snapshot.is_some() {
            self.pending.abandon_all(outbox);
        }
    }

    /// Takes the request that proposed a committed entry, if this node has it.
    pub(super) fn take(&mut self, entry: EntryId, common: &mut Common) -> Option<PendingWrite> {
        self.pending.take(entry, &common.raft, &mut common.outbox)
    }

    /// Takes back the request of an entry that could not be applied.
    pub(super) fn put_back(&mut self, write: Option<PendingWrite>) {
        write.into_iter().for_each(|write| self.pending.put_back(write));
    }

    /// Ends all requests that have a log entry as unknown, because a snapshot has replaced it.
    pub(super) fn abandon_logged(&mut self, outbox: &mut Outbox) {
        self.pending.abandon_all(outbox);
    }

    /// Answers the clients of an applied entry.
    pub(super) fn complete(&self, applied: Applied, common: &mut Common) {
        if let Some(leadership) = &mut common.leadership {
            leadership.time_entry.take_if(|entry| entry.index <= applied.entry.index);
        }
        if self.backpressure.holds_writes {
            common.outbox.request_iteration();
        }
        pending::complete(applied, &mut common.outbox);
    }

    /// Ends the requests that relied on this node's leadership.
    pub(super) fn step_down(&mut self, cx: &mut ReplicaContext<'_>) {
        self.pending.abandon_uncommitted(cx.raft, cx.outbox);
        self.redirect_waiting(cx.raft.leader(), cx.outbox);
        self.queues = QueueWatch::default();
    }

    /// Ends the requests that have no log entry, as not done.
    pub(super) fn redirect_waiting(&mut self, leader: Option<NodeId>, outbox: &mut Outbox) {
        self.blocked.redirect_queued(leader, outbox);
        self.scripts.redirect_all(leader, outbox);
    }
}

/// Blocked clients.
impl Writes {
    /// Ends the wait of a blocked client, or withdraws a request that has not started.
    pub(super) fn cancel(&mut self, request: RequestId, outbox: &mut Outbox) {
        match self.blocked.call(request) {
            Some(_) => self.blocked.cancel(request, outbox),
            None => self.scripts.withdraw(request, outbox),
        }
    }

    /// Returns the batch of a write that waits for a script job, or for evictions.
    pub(super) fn held_write(&mut self, request: RequestId) -> Option<&mut Batch> {
        self.scripts.held_write(request)
    }

    /// Returns whether blocked clients can be retried now. A deposed leader redirects them at the
    /// end of this iteration.
    fn can_retry(&self, cx: &ReplicaContext<'_>) -> bool {
        let leads = cx.leadership.is_some() && cx.raft.role() == Role::Leader;
        leads && !cx.applier.is_offloaded() && self.can_propose() && !cx.is_paused()
    }

    /// Retries the blocked clients that were confirmed, or may claim an idle stream entry.
    fn serve_woken(&mut self, cx: &mut ReplicaContext<'_>) {
        if self.blocked.has_claims() && self.can_retry(cx) {
            self.blocked.wake_claimants(cx.applier.keyspace(), cx.clock.now_ms());
        }
        if self.blocked.wakeups.is_due() && self.can_retry(cx) {
            for (batch, served) in self.blocked.begin_confirmed(cx.entry_bytes_max()) {
                self.append_attempts(batch, &served, cx);
            }
        }
    }

    /// Proposes an entry that only serves blocked clients, on behalf of the first of them.
    fn append_attempts(&mut self, batch: Batch, served: &[RequestId], cx: &mut ReplicaContext<'_>) {
        if let Some((first, others)) = served.split_first() {
            self.append(*first, batch, others.to_vec(), cx);
        }
    }

    /// Returns whether a new client blocks without logging its first attempt. That attempt would
    /// take the element of a woken client, or would be held and run when its client may be gone.
    pub(super) fn blocks_at_once(&self, call: &BlockedCall, keyspace: &Keyspace) -> bool {
        let reserved = |lane: &WaitQueue| self.blocked.wakeups.reserved(lane);
        !is_retry(call)
            && (self.scripts.holds_writes() || call.queues().iter().any(|it| reserved(it) > 0))
            && keyspace.would_block(call, reserved)
    }

    /// Retries the blocked clients whose keys have changed. Call it before any new write, so that
    /// they get the available elements first.
    pub(super) fn retry_blocked(&mut self, cx: &mut ReplicaContext<'_>) {
        if !self.blocked.has_ready() || !self.can_retry(cx) {
            return;
        }
        let mut selection = Selection::default();
        for queue in self.blocked.take_ready() {
            match cx.applier.keyspace().available(&queue) {
                Ok(0) => {}
                Ok(_) if queue.lane.only_reads() => self.retry_stream_readers(&queue, cx),
                Ok(count) => {
                    let unreserved = count.saturating_sub(self.blocked.wakeups.reserved(&queue));
                    self.blocked.select(&queue, unreserved, &mut selection);
                }
                Err(error) => self.blocked.fail_lane(&queue, &error, cx.outbox),
            }
        }
        let mut batch = Batch::new();
        let served = self.blocked.serve(selection, &mut batch, cx.entry_bytes_max());
        self.append_attempts(batch, &served, cx);
    }

    /// Serves blocked `XREAD` clients from a stream that has changed. This needs no ReadIndex
    /// round: the change was committed in this leader's term, after the requests arrived.
    fn retry_stream_readers(&mut self, queue: &WaitQueue, cx: &mut ReplicaContext<'_>) {
        for request in self.blocked.queued_in(queue) {
            let Some(blocked) = self.blocked.call(request) else { continue };
            let narrowed = blocked.with_call(blocked.call.on(|key| key == queue.lane.key));
            let [all_keys, this_key] =
                [blocked, &narrowed].map(|call| Batch::attempt(call).into_parts(cx.stamp()).0);
            if !cx.applier.admit_reads(&all_keys, Some(blocked), cx.limits) {
                self.blocked.remove(request);
                cx.offload_reads(request, all_keys);
                continue;
            }
            let replies = cx.applier.keyspace().read(&this_key, cx.clock.now_ms());
            if !replies.iter().all(is_nothing) {
                self.blocked.begin_attempt(request, false);
                cx.outbox.respond(request, Ok(replies));
            }
        }
    }

    /// Updates the blocked clients after an iteration's entries and reads.
    pub(super) fn update_blocked(&mut self, changes: &[Change], cx: &mut ReplicaContext<'_>) {
        self.end_loan(cx);
        self.queues.note_outcomes(&self.blocked, cx);
        self.blocked.mark_ready(changes);
        self.blocked.finish_attempts(cx.applier.keyspace(), cx.outbox);
        self.blocked.revoke(cx.applier.users(), cx.outbox);
        if cx.leadership.is_none() {
            // An attempt may have ended in the iteration in which leadership was lost.
            self.blocked.redirect_queued(cx.raft.leader(), cx.outbox);
        }
    }
}

/// Scripts.
impl Writes {
    pub(super) fn set_script_control(&mut self, control: Arc<dyn ScriptControl>) {
        self.scripts.set_control(control);
    }

    pub(super) fn script_delay_ms(&self, now_ms: u64) -> u64 {
        self.scripts.delay.ms(now_ms)
    }

    pub(super) fn submit_script(
        &mut self,
        request: RequestId,
        batch: Batch,
        cx: &mut ReplicaContext<'_>,
    ) {
        if !self.attempts.admit(batch.dedup_id(), cx.raft.term()) {
            return cx.outbox.redirect(request, cx.raft.leader());
        }
        self.scripts.submit(request, batch, cx.clock, cx.outbox);
    }

    /// Ends the wake-ups and refuses the scripts that have waited too long.
    pub(super) fn tick(&mut self, common: &mut Common, keyspace: &Keyspace) {
        // Behind a long script, a first attempt would pop an element although its client may have
        // left by then. The client blocks instead, and is served like any other afterwards.
        self.scripts.tick_held(|request| {
            let blocks = self
                .blocked
                .call(request)
                .is_some_and(|call| !is_retry(call) && keyspace.would_block(call, |_| usize::MAX));
            if blocks {
                common.outbox.respond(request, Ok(vec![Reply::NullArray]));
            }
            blocks
        });
        self.blocked.tick(common.raft.options(), &mut common.outbox);
        self.scripts.expire(&common.clock, &mut common.outbox);
    }

    /// Starts a job with the queued scripts, if that is possible now.
    pub(crate) fn start_scripts(&mut self, cx: &mut ReplicaContext<'_>) -> Option<ScriptWork> {
        self.end_loan(cx);
        let (awaits_eviction, handouts) = (self.backpressure.holds_scripts, &self.queues.handouts);
        self.scripts.start(awaits_eviction, &mut self.blocked, handouts, cx)
    }

    /// Takes back the blocked clients that were lent to a job, if it has ended in any way.
    fn end_loan(&mut self, cx: &mut ReplicaContext<'_>) {
        if !self.scripts.is_running() {
            self.blocked.end_loan(cx.applier.users(), cx.outbox);
        }
    }

    /// Appends the effects of a job.
    pub(super) fn finish_scripts(&mut self, done: ScriptsDone, cx: &mut ReplicaContext<'_>) {
        let results = self.scripts.finish(done, &mut self.queues.handouts, cx);
        let mut results = results.into_iter().peekable();
        while let Some(next) = results.peek_mut().filter(|next| next.after == cx.raft.last()) {
            let has_left = |(request, _): &(RequestId, Reply)| self.blocked.is_cancelled(*request);
            if self.scripts.was_long() && next.served.iter().any(has_left) {
                // With another loan, workers that time out regularly could starve the pipeline.
                next.queued.awaited.clear();
                break;
            }
            let result = results.next().expect("it was just seen");
            self.propose_effects(result, results.peek().is_none(), cx);
        }
        cx.applier.fork.take_if(|fork| results.peek().is_some() || fork.last != cx.raft.last());
        // The remaining scripts saw effects that were refused, so they run again.
        self.scripts.requeue(results.map(|result| result.queued));
        self.end_loan(cx);
    }

    pub(super) fn abandon_scripts(&mut self, cx: &mut ReplicaContext<'_>) {
        self.scripts.abandon(cx.outbox);
        self.end_loan(cx);
    }

    fn propose_effects(
        &mut self,
        result: ScriptResult,
        is_last: bool,
        cx: &mut ReplicaContext<'_>,
    ) {
        let ScriptResult { queued, after, stamp, evaluated, is_part, lookups, accesses, served } =
            result;
        cx.applier.add_lookups(lookups);
        let (request, replies) = (queued.request, evaluated.replies);
        if let Some(report) = cx.outbox.report(request) {
            (report.index, report.accesses) = (after.index, accesses);
        }
        if is_part {
            report_script_position(&queued, &replies, cx);
            return self.pending.add_to_last(Part {
                request,
                origin: queued.batch.origin(),
                replies,
            });
        }
        let Some(mut effects) = evaluated.effects else {
            return self.scripts.await_commit(after.index, request, replies);
        };
        let (mut served, served_replies): (Vec<_>, Vec<_>) = served.into_iter().unzip();
        served.iter().for_each(|request| self.blocked.begin_attempt(*request, false));
        // Later scripts of the job have not seen any further pops, so only the last entry may add
        // some.
        if is_last && queued.awaited.is_empty() {
            self.end_loan(cx);
            served = self.blocked.attach(&mut effects, cx.entry_bytes_max());
            cx.applier.fork.take_if(|_| !served.is_empty());
        }
        if self.append_stamped(request, effects, served, stamp, cx) {
            assert_eq!(
                cx.raft.last().index,
                after.index + 1,
                "effects must follow the log they saw"
            );
            report_script_position(&queued, &replies, cx);
            self.pending.set_replies_of_last(replies, served_replies);
        }
    }

    /// Refuses the scripts without effects that saw the entry at `index`, which is to be skipped.
    pub(super) fn refuse_script_reads(&mut self, index: Index, outbox: &mut Outbox) {
        self.scripts.refuse_reads_from(index, outbox);
    }

    /// Takes the replies of a script without effects, once the entries that it saw are applied.
    pub(super) fn next_script_read(&mut self, applied: Index) -> Option<(RequestId, Vec<Reply>)> {
        self.scripts.next_committed(applied)
    }

    /// Submits the writes that were held for a script job or for evictions, if they may proceed.
    pub(super) fn release_held(&mut self, cx: &mut ReplicaContext<'_>) {
        self.backpressure.update(cx);
        while !self.backpressure.holds_writes
            && let Some((request, batch)) = self.scripts.release_write(cx)
        {
            self.retry_blocked(cx);
            self.submit(request, batch, cx);
        }
    }
}

/// Returns whether an earlier attempt may have taken an element. Only the log can tell.
fn is_retry(call: &BlockedCall) -> bool {
    call.dedup_id.is_some_and(|id| id.attempt > 0)
}

/// Lets a script's client pipeline its next batch, unless the replies hold much memory.
fn report_script_position(queued: &Queued, replies: &[Reply], cx: &mut ReplicaContext<'_>) {
    let is_small = replies.iter().map(Reply::bytes).sum::<usize>() <= PLACED_REPLY_BYTES_MAX;
    if is_small && !queued.batch.holds_memory() && replies.len() == queued.batch.len() {
        report_write_position(queued.request, cx);
    }
}

/// Reports the last entry of the log as the position of `request`.
fn report_write_position(request: RequestId, cx: &mut ReplicaContext<'_>) {
    let EntryId { term, index } = cx.raft.last();
    cx.outbox.place(request, Position::Write(term, index));
}
