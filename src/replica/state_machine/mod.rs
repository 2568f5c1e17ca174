//! Replicated state machine: a [`Raft`] core, the [`Keyspace`] it feeds, and the pending requests.
//!
//! Like the core, a [`Replica`] is deterministic. It does no I/O and reads no clock: the caller
//! passes in each [`Input`], then collects the [`Effects`] once per iteration of its event
//! loop. A write becomes a log entry; a read or no-op write waits for ReadIndex or a lease. Every
//! request gets exactly one of three outcomes:
//!
//! - *done*: its replies;
//! - *not done*: it was never appended, or its entry was overwritten before it committed;
//! - *unknown*: it was appended, and leadership was lost before it was known to be committed.
//!
//! An iteration first applies committed entries, then serves the confirmed reads whose read index
//! is applied, and serves lease reads last.
//!
//! This file orders the calls of four parts. Each part may use those listed before it:
//!
//! | Part | State |
//! |---|---|
//! | `applier` | the keyspace, unapplied entries, a received snapshot, a halt, statistics |
//! | `writes` | requests that wait for their log entry, blocked clients, the script queue |
//! | `reads` | requests that wait for ReadIndex, the lease check or the ordered index of keys |
//! | `control` | peer reports, digests, operator requests, membership, the timeline |
//!
//! They borrow Raft, the log clock, the limits, the outbox and the leader's per-term state from the
//! replica, as a `ReplicaContext`.

mod applier;
mod build_window;
mod classify;
mod clock;
mod context;
mod control;
mod effects;
mod input;
mod leadership;
mod outbox;
mod pause;
mod peers;
mod queries;
mod reads;
mod script_delay;
mod setup;
mod steps;
mod writes;

use raftkv_raft::{Envelope, Message, Options, Raft, Ready, Recovered, Role};
use raftkv_storage::keyspace::command::{self, Batch, Position};
use raftkv_storage::keyspace::containment::Skips;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::feed::Recorder;
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::keyspace::{Keyspace, Reply, View, defragment, reshard};
use raftkv_storage::types::{Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta};

use crate::limits::Limits;
use crate::timeline::{Peer, VersionFloor};

use applier::{Applied, Applier, Guarded};
use classify::{Class, classify, classify_attempt};
use clock::Clock;
use context::{Common, ReplicaContext};
use control::Control;
use leadership::Leadership;
use outbox::Outbox;
use pause::Pause;
use reads::{PendingRead, Reads};
use writes::{Wakeups, Writes};

pub use applier::{
    AuditEvent, Done, FlushEvent, KeyCounts, Reload, ReloadError, Reloaded, Requester, Work,
};
pub use control::{ArchiveDuty, ArchiveEnd, ArchiveTask, LocalFacts, TimelineControl, admits};
pub use effects::Effects;
pub use input::Input;
pub use outbox::{OffloadedReads, Outcome, RequestId};
pub use peers::holds;
pub use peers::latencies::{Latencies, Sample};
pub use peers::report::ApplyReport;
pub use peers::report::{Checkpoint, DiskState, HealthReport, Polled, Report, Settings};
pub use reads::LeaseReads;
pub(crate) use writes::AttemptFence;
pub use writes::{
    SCRIPT_QUEUE_TIMEOUT_MS, ScriptControl, ScriptWork, ScriptsDone, explain_shortage,
};

/// A replica of the keyspace.
#[derive(Debug)]
pub struct Replica {
    common: Common,
    applier: Applier,
    writes: Writes,
    reads: Reads,
    pause: Pause,
    pub(crate) control: Control,
    is_script_thread_idle: bool,
    rejected_entry: Option<EntryId>,
}

impl Replica {
    /// Creates a replica from the state recovered from disk. `keyspace` holds the contents of the
    /// newest snapshot.
    #[must_use]
    pub fn new(
        id: NodeId,
        options: Options,
        bootstrap: Configuration,
        recovered: Recovered,
        keyspace: Keyspace,
        seed: u64,
    ) -> Self {
        let mut skips = Skips::default();
        recovered.entries.iter().for_each(|entry| _ = skips.note(entry));
        let mut common = Common {
            raft: Raft::new(id, options, bootstrap, recovered, seed),
            clock: Clock::new(seed),
            limits: Limits::default(),
            outbox: Outbox::default(),
            leadership: None,
        };
        let control = Control::new(&mut common, &keyspace);
        common.clock.catch_up(&keyspace, common.raft.applied());
        Self {
            applier: Applier::new(keyspace, skips, &common.raft),
            writes: Writes::new(&common.raft),
            reads: Reads::default(),
            pause: Pause::default(),
            control,
            common,
            is_script_thread_idle: false,
            rejected_entry: None,
        }
    }

    /// Borrows the parts that serve requests, and their context.
    pub(crate) fn parts(&mut self) -> (ReplicaContext<'_>, &mut Writes, &mut Reads) {
        let cx = self.common.context(&mut self.applier, self.control.monitor.peers());
        (cx, &mut self.writes, &mut self.reads)
    }
}

/// Inputs.
impl Replica {
    /// Handles one input event. The next iteration returns its effects.
    pub fn handle(&mut self, input: Input) {
        let Self { common, applier, writes, control, .. } = self;
        let Common { raft, clock, limits, outbox, .. } = common;
        match input {
            Input::Clocks(wall_ms, now_us) => {
                clock.advance(wall_ms, now_us / 1_000);
                raft.set_now(now_us);
            }
            Input::WallClock(wall_ms, now_us) => {
                clock.advance_wall(wall_ms);
                raft.set_now(now_us);
            }
            Input::Tick(disk_hangs) => {
                control.tick(disk_hangs, common, applier);
                control.raise_versions(writes, common, applier);
                let has_backlog = self.applied() < self.common.raft.last().index;
                if has_backlog && self.script_delay_ms() > 0 {
                    self.control.monitor.restart_lag_timer(&self.common.clock);
                }
                self.tick_timers();
            }
            Input::SteadyTick => self.tick_timers(),
            Input::LocalFacts(facts) => control.set_local_facts(facts),
            Input::Measured(sample) => control.monitor.measure(sample, clock),
            Input::Message(envelope) => match inapplicable_entry(&envelope, limits) {
                None => control.step(envelope, common),
                rejected => self.rejected_entry = rejected,
            },
            Input::Receiving(from, term) => raft.report_receiving(from, term),
            Input::Unreachable(to) => raft.report_unreachable(to),
            Input::StreamEnded(from) => raft.report_stream_ended(from),
            Input::ReplicateToAll => raft.replicate_to_all(),
            Input::Eager(follower, is_eager) => raft.set_eager(follower, is_eager),
            Input::Polled(from, sent_us, polled) => self.finish_poll(from, sent_us, *polled),
            Input::Incarnation(from, given) => control.learn_incarnation(from, given, raft),
            Input::Advertise(addresses) => control.monitor.advertise(addresses),
            Input::CacheReads(ids) => applier.keyspace_mut().add_cache_reads(ids),
            Input::Persisted(last) => raft.persisted(last),
            Input::Disk(disk) => control.monitor.set_disk(disk),
            Input::LogRetention(active, silent) => raft.set_log_retention(active, silent),
            Input::Archived(index) => control.archiving.iter_mut().for_each(|it| it.advance(index)),
            Input::SnapshotTaken(last) => outbox.discard(Box::new(raft.compact(last))),
            Input::SnapshotReceived(envelope, keyspace) => {
                let Message::InstallSnapshot { meta } = &envelope.message else { return };
                applier.stage_snapshot(meta.clone(), *keyspace, outbox);
                raft.step(envelope);
            }
            Input::SnapshotSent(to, delivered) => {
                control.halts.note_snapshot_sent(to, clock.monotonic_ms());
                raft.report_snapshot(to, delivered)
            }
            Input::Reloaded(reloaded) => applier.finish_reload(*reloaded, &mut common.situation()),
            Input::Applied(done) => self.finish_offloaded(*done),
            Input::ScriptsDone(done) => self.finish_script_job(done),
            Input::ScriptsAbandoned => {
                writes.abandon_scripts(&mut common.context(applier, control.monitor.peers()))
            }
            Input::LogRead(read, entries) => raft.finish_log_read(read, entries),
            Input::Digest(checkpoint) => control.monitor.finish_digest(checkpoint, raft),
            Input::Unblock(request) => {
                if writes.blocked.call(request).is_none() {
                    self.pause.withdraw(request, outbox);
                }
                writes.cancel(request, outbox);
            }
            Input::Administer(request, action) => control.administer(request, action, common),
            Input::ChangeMembers(request, change) => {
                control.change_members(request, change, common, self.applier.keyspace())
            }
        }
    }

    fn finish_poll(&mut self, from: NodeId, sent_us: u64, polled: Polled) {
        // The first release has no report service, but neither has another gRPC server to which a
        // stale DNS record leads. The second is more likely once the level has been raised, so the
        // peer is then only unreachable. The poller's warning names both causes.
        let may_be_old = self.applier.has_old_level() && self.applied() > 0;
        let polled = match polled {
            Polled::NoReport if !may_be_old => Polled::Unreachable,
            polled => polled,
        };
        self.control.handle_polled(from, sent_us, polled, &mut self.common);
    }

    fn tick_timers(&mut self) {
        self.control.start_digest();
        self.common.raft.tick();
        self.writes.tick(&mut self.common, self.applier.keyspace());
        let cut = self.common.raft.trim(self.applied());
        if !cut.is_empty() {
            self.common.outbox.discard(Box::new(cut));
        }
    }

    fn finish_script_job(&mut self, done: ScriptsDone) {
        self.sync_leadership();
        let (cx, writes, reads) = &mut self.parts();
        writes.finish_scripts(done, cx);
        reads.submit_script_replies(writes, cx);
        writes.release_held(cx);
    }

    fn finish_offloaded(&mut self, done: Done) {
        let applied = match self.applier.finish_offloaded(done, &mut self.common.situation()) {
            Ok(applied) => applied,
            Err(write) => return self.writes.put_back(write.map(|write| *write)),
        };
        // The entry may have changed the clock offset.
        self.common.clock.catch_up(self.applier.keyspace(), self.applied());
        self.finish_entry(applied);
    }
}

/// Client requests.
impl Replica {
    /// Submits a batch, whose outcome is returned by a later iteration. Returns whether the batch
    /// was appended to the log or queued for it. Scripts need [`Replica::set_script_thread_idle`].
    pub fn submit(&mut self, request: RequestId, mut batch: Batch) -> bool {
        // Leadership may be won and lost within one iteration. A request in between must still end.
        self.sync_leadership();
        if self.is_pausing() && !batch.is_empty() && !reshard::is_control(&batch) {
            let has_writes = batch.has_writes();
            self.pause.hold((request, batch, self.common.clock.monotonic_ms()));
            return has_writes;
        }
        if batch.is_empty() && self.awaits_operator() {
            self.common.outbox.respond(request, Ok(Vec::new()));
            return false;
        }
        let service = self.control.service(&self.common.raft, &self.applier);
        let (cx, writes, reads) = &mut self.parts();
        writes.retry_blocked(cx);
        if batch.wants_read_report() {
            cx.outbox.begin_report(request, cx.applied());
        }
        let header = cx.stamp();
        steps::limit(&mut batch, header, cx);
        cx.applier.keyspace().log_key_misses(&mut batch);
        // Reads are authorized when they run.
        if batch.has_writes() {
            cx.clock.start();
            writes.queues.note_request(request, &mut batch, cx);
            let users = cx.leadership.as_ref().map(|it| it.users(cx.raft, cx.applier));
            batch.reauthorize(users.unwrap_or(cx.applier.users()));
        }
        let mut class = classify(&batch, header, service, cx);
        if let Some(call) = writes.blocked.call(request) {
            class = classify_attempt(class, call, writes, cx);
        }
        match class {
            Class::Refused(error) => cx.outbox.respond(request, Err(error)),
            Class::AboveLevel(reply) => cx.outbox.respond(request, Ok(vec![reply; batch.len()])),
            Class::Read => reads.submit_batch(request, batch, header, cx),
            Class::NoopWrite(dry_run) => {
                let read = PendingRead::NoopWrite(Box::new(batch), dry_run);
                reads.submit(request, read, 0, false, cx);
            }
            Class::Blocked(lookups) => {
                cx.applier.add_lookups(lookups);
                reads.submit(request, PendingRead::Evaluated(vec![Reply::NullArray]), 0, false, cx);
            }
            Class::Script => {
                writes.submit_script(request, batch, cx);
                return true;
            }
            Class::Write => {
                if cx.leadership.is_some()
                    && matches!(batch.predecessor(), Some(Position::Read(..)))
                {
                    reads.fence(cx.raft);
                }
                return writes.submit(request, batch, cx);
            }
        }
        false
    }

    /// Returns the original batches of a merged one, if they must be submitted separately. A read
    /// of an overdue key must not delay the other clients. See also [`Keyspace::unmerge`].
    pub fn unmerge(&self, merged: &Batch) -> Option<Vec<Batch>> {
        let (keyspace, clock) = (self.keyspace(), &self.common.clock);
        let overdue_ms = reads::overdue_ms(clock, clock.monotonic_ms());
        keyspace.unmerge(merged).or_else(|| keyspace.unmerge_overdue(merged, overdue_ms))
    }

    /// Removes the commands of clients that have left from a merged batch, unless it has started.
    pub fn remove_merged(&mut self, request: RequestId, positions: &[usize]) {
        if let Some(batch) = self.pause.held(request).or(self.writes.held_write(request)) {
            batch.remove_merged(positions);
        }
    }

    /// Returns whether this node leads, and has no way to apply its next entry. Read barriers then
    /// pass at once, or an operator could not log in to skip that entry.
    fn awaits_operator(&self) -> bool {
        self.common.leadership.is_some()
            && self.control.monitor.is_halted()
            && self.applier.containment.halt.as_ref().is_some_and(|it| it.failure().is_some())
    }

    #[inline]
    fn is_pausing(&mut self) -> bool {
        self.pause.is_active()
            || self.control.awaits_founders(&self.common.raft)
            || self.parts().0.is_paused()
    }

    /// Submits a blocking command. If it finds nothing, the client stays blocked until data
    /// arrives or until [`Input::Unblock`]. If the client is connected to another `node`, the
    /// caller must deliver its wake-ups.
    pub fn block(
        &mut self,
        request: RequestId,
        call: BlockedCall,
        origin: u64,
        node: Option<NodeId>,
    ) {
        let mut batch = Batch::attempt(&call);
        batch.set_origin(origin);
        self.writes.blocked.insert(request, call, node);
        self.submit(request, batch);
    }

    /// Names the local client of a forwarded request, as [`Batch::set_origin`] does on the leader.
    pub fn set_forwarded_origin(&mut self, id: DedupId, origin: u64) {
        self.applier.set_forwarded_origin(id, origin);
    }
}

/// Iterations: applying entries and serving reads.
impl Replica {
    /// Sets whether an iteration may return an [`Effects::script_job`]. The default is false.
    pub fn set_script_thread_idle(&mut self, is_idle: bool) {
        self.is_script_thread_idle = is_idle;
    }

    /// Sets whether this iteration records [`Effects::changes`].
    pub fn want_changes(&mut self, is_wanted: bool) {
        self.applier.set_observed(is_wanted);
    }

    /// Returns the recorded events, and the revision up to which they are complete. Pass them to
    /// [`Feed::publish`](raftkv_storage::keyspace::feed::Feed::publish) after every iteration.
    /// They are not moved into [`Effects`], so that their buffer is reused.
    pub fn feed(&mut self) -> (&mut Recorder, Index) {
        let revision = self.applied() + self.keyspace().cluster().version_offset;
        (self.applier.keyspace_mut().feed(), revision)
    }

    /// Returns the wall-clock time at which an iteration is due even without an event: zero if work
    /// is left over, or on the leader the next key expiry. `None` if nothing is due, or the entry
    /// that expires the key is in flight.
    #[must_use]
    pub fn wake_at_ms(&self) -> Option<u64> {
        if self.common.outbox.is_iteration_requested() {
            return Some(0);
        }
        self.writes.wake_at_ms(&self.common, &self.applier)
    }

    /// Runs an iteration, and returns the effects of all events since the last one. `now_us` reads
    /// the monotonic clock of [`Input::Clocks`].
    pub fn iterate(&mut self, now_us: impl FnOnce() -> u64) -> Effects {
        let (mut ready, mut effects) = (self.begin_iteration(), Effects::default());
        self.end_iteration(&mut ready, now_us, &mut effects);
        Effects {
            messages: ready.messages,
            write: ready.write,
            messages_after_sync: ready.promises,
            ..effects
        }
    }

    /// Runs the first half of an iteration: proposes the entries that are due. The caller may take
    /// the messages and the write out of the result, so that their I/O overlaps
    /// [`Replica::end_iteration`].
    pub fn begin_iteration(&mut self) -> Ready {
        self.applier.record_changes(!self.writes.blocked.is_empty());
        if self.common.raft.role() == Role::Leader {
            self.sync_leadership();
        }
        let (cx, writes, _) = &mut self.parts();
        writes.release_held(cx);
        if self.is_pausing() && !self.control.awaits_founders(&self.common.raft) {
            let cx = &mut self.common.context(&mut self.applier, self.control.monitor.peers());
            for (request, batch, _) in self.pause.advance(&mut self.writes, cx) {
                self.submit(request, batch);
            }
        }
        self.control.advance(&mut self.writes, &mut self.common, &mut self.applier);
        let (cx, writes, _) = &mut self.parts();
        writes.advance(cx);
        cx.outbox.clear_iteration_request();
        cx.applier.reset_budget();
        // No follower may apply an entry before a leader has; see `control/halts.rs`.
        let applied = cx.applied();
        cx.raft.announce_commits_through(applied);
        let mut ready = cx.raft.ready();
        writes.observe(&ready.write, cx.outbox);
        cx.applier.observe(&ready.write, applied, cx.raft, cx.outbox);
        cx.applier.keep_commits_outside_skips(&mut ready.messages, cx.raft);
        self.control.observe(&ready.write, &self.common.raft, self.applier.keyspace());
        self.control.timeline.filter(&mut ready);
        ready
    }

    /// Runs the second half of an iteration: applies committed entries, serves reads and starts
    /// background jobs. Overwrites the last iteration's effects, which are large to move. Raft's
    /// messages and write stay in `ready`.
    pub fn end_iteration(
        &mut self,
        ready: &mut Ready,
        now_us: impl FnOnce() -> u64,
        effects: &mut Effects,
    ) {
        effects.offloaded_entry = self.apply_committed(&mut ready.committed);
        effects.reload_job = self.applier.start_reload(&self.common.situation());
        let (cx, writes, reads) = &mut self.parts();
        if cx.raft.announce_commits_through(cx.applied()) {
            cx.outbox.request_iteration();
        }
        // A new leader may just have applied entries of a predecessor whose clock was ahead.
        cx.clock.catch_up(cx.applier.keyspace(), cx.applier.applied(cx.raft));
        reads.serve_confirmed(&ready.reads, writes, cx);
        reads.redirect(&ready.refused, cx);
        reads.serve_leased(&ready.leased, now_us, writes, cx);
        reads.serve_listings(cx);
        self.sync_leadership();
        let (cx, writes, reads) = &mut self.parts();
        reads.submit_script_replies(writes, cx);
        cx.applier.end_span(cx.raft);
        overwrite(&mut effects.spans, cx.applier.take_spans());
        let changes = cx.applier.take_changes();
        writes.update_blocked(&changes, cx);
        cx.applier.collect_garbage(cx.outbox);
        overwrite(&mut effects.changes, changes);
        overwrite(&mut effects.blocked, writes.blocked.take_newly_blocked());
        overwrite(&mut effects.offloaded_reads, cx.outbox.take_offloaded_reads());
        overwrite(&mut effects.garbage, cx.outbox.take_garbage());
        cx.outbox.swap_results(&mut effects.positions, &mut effects.outcomes);

        effects.digest_job = self.control.take_digest_job();
        effects.rejected_entry = self.rejected_entry.take();
        let may_start_scripts = self.is_script_thread_idle;
        let (cx, writes, _) = &mut self.parts();
        if may_start_scripts {
            effects.script_job = writes.start_scripts(cx).map(Box::new);
        }
        let Messages { list, has_gap } = cx.applier.take_messages();
        overwrite(&mut effects.published.list, list);
        effects.published.has_gap = has_gap;
        overwrite(&mut effects.publishers, std::mem::take(&mut cx.applier.publishers));
        effects.cache_reads = cx.applier.take_cache_reads();
        effects.key_counts = cx.applier.take_key_counts();
        overwrite(&mut effects.audit_events, std::mem::take(&mut cx.applier.audit.events));
        overwrite(&mut effects.flushes, std::mem::take(&mut cx.applier.audit.flushes));
        effects.has_stopped_import = std::mem::take(&mut cx.applier.audit.has_stopped_import);
        overwrite(&mut effects.log_reads, cx.raft.take_log_reads());
        overwrite(&mut effects.election_events, cx.raft.take_election_events());
        effects.lost_peers.clear();
        effects.lost_peers.extend(std::iter::from_fn(|| cx.raft.take_lost_peer()));
    }

    /// Updates the parts after a change of leader, and ends requests that relied on the old one.
    fn sync_leadership(&mut self) {
        let Common { raft, outbox, .. } = &mut self.common;
        self.reads.sync_leader(raft, outbox);
        let leads = raft.role() == Role::Leader;
        if leads.then(|| raft.term()) != self.common.leader_term() {
            self.change_leadership(leads);
        }
    }

    #[cold]
    fn change_leadership(&mut self, leads: bool) {
        let (cx, writes, _) = &mut self.parts();
        if cx.leadership.take().is_some() {
            // All pending writes are of the old term, because `submit` calls this function first.
            writes.step_down(cx);
        }
        cx.clock.set_leader(leads, cx.raft.applied());
        cx.applier.forget_upgrades();
        if leads {
            *cx.leadership = Some(Leadership::new(cx.raft, cx.applier));
            self.control.become_leader(&self.writes, &mut self.common, &mut self.applier);
        }
    }

    /// Applies committed entries until the budget is spent, or one has to be offloaded.
    fn apply_committed(&mut self, committed: &mut Vec<Entry>) -> Option<Box<Work>> {
        if !committed.is_empty() {
            self.applier.enqueue(std::mem::take(committed));
        }
        if self.applier.resolve_halt(&mut self.common.situation()) {
            self.writes.abandon_logged(&mut self.common.outbox);
        }
        while self.applier.can_apply() {
            if self.reads.has_fences()
                && let (cx, writes, reads) = &mut self.parts()
                && !reads.pass_fence(writes, cx)
            {
                break;
            }
            let Some(entry) = self.applier.next_entry(&self.common.limits) else { break };
            let mut write = self.writes.take(entry.id, &mut self.common);
            let clock_ms = self.common.clock.now_ms();
            let Guarded { resolved, needs_copy, refusal } =
                self.applier.guard(&entry, &mut write, &self.common.situation());
            let (to_apply, limits) = (resolved.as_ref().unwrap_or(&entry), &self.common.limits);
            let applied = match refusal {
                Some(stage) => Err(stage),
                None if needs_copy => Ok(None),
                None => self.applier.apply(to_apply, &mut write, clock_ms, limits),
            };
            match applied {
                Ok(Some(applied)) => self.finish_entry(applied),
                Ok(None) => {
                    control::note_offloaded(to_apply, &mut self.parts().0);
                    return Some(Box::new(self.applier.offload(entry, resolved, write, clock_ms)));
                }
                Err(stage) => {
                    self.writes.put_back(write);
                    self.applier.halt(entry, stage, &mut self.common.situation());
                }
            }
        }
        if self.applier.can_apply() {
            self.common.outbox.request_iteration();
        }
        None
    }

    fn finish_entry(&mut self, mut applied: Applied) {
        self.applier.record(&mut applied, self.common.leader_term(), &mut self.common.outbox);
        self.applier.end_span(&self.common.raft);
        self.control.monitor.note_applied(self.applier.keyspace(), &self.common.clock);
        if self.pause.is_active() {
            self.common.outbox.request_iteration();
        }
        self.writes.complete(applied, &mut self.common);
    }
}

/// Maintenance.
impl Replica {
    /// Returns the metadata and contents of a snapshot at the applied index.
    ///
    /// # Panics
    ///
    /// Unless [`Replica::can_snapshot`], which is false only after an entry has panicked.
    #[must_use]
    pub fn snapshot(&self) -> (SnapshotMeta, View) {
        assert!(self.can_snapshot(), "no snapshot may be taken until a panic is resolved");
        (self.common.raft.snapshot_meta(self.applied()), self.view())
    }

    /// See [`Keyspace::defragment`].
    pub fn defragment(
        &mut self,
        cursor: &mut defragment::Cursor,
        bytes: usize,
    ) -> defragment::Progress {
        // Drop the script fork: keys that it shares with the keyspace cannot be moved.
        self.applier.fork = None;
        self.applier.keyspace_mut().defragment(cursor, bytes)
    }

    /// Begins a leadership transfer if a node of higher priority is ready for it, and returns that
    /// node. To be called after a tick. Writes are refused until the transfer ends, so the caller
    /// should hold them back.
    pub fn transfer_to_preferred(&mut self) -> Option<NodeId> {
        self.control.monitor.transfer_to_preferred(&mut self.common.raft)
    }

    /// Begins a leadership transfer because this node is about to stop. Returns the successor, if
    /// there is one.
    pub fn transfer_leadership(&mut self) -> Option<NodeId> {
        self.control.monitor.transfer_leadership(&mut self.common.raft)
    }

    /// Returns the last index that precedes this term's entries, if this node leads or campaigns.
    pub(crate) fn inherited_index(&self) -> Option<Index> {
        let Common { raft, leadership, .. } = &self.common;
        let known = leadership.as_ref().filter(|it| it.term == raft.term());
        (raft.role() != Role::Follower)
            .then(|| known.map_or(raft.last().index, |it| it.inherited_index))
    }

    pub(crate) fn attempt_fence(&mut self) -> &mut AttemptFence {
        &mut self.writes.attempts
    }

    pub(crate) fn wakeups(&mut self) -> &mut Wakeups {
        &mut self.writes.blocked.wakeups
    }

    /// Records the leader that this node's forwarding stream cannot reach, if any.
    pub(crate) fn set_undialable_leader(&mut self, leader: Option<NodeId>) {
        self.control.monitor.set_undialable_leader(leader);
    }

    /// Returns whether a blocked client waits for time to pass.
    pub fn needs_ticks(&self) -> bool {
        self.writes.blocked.has_claims() || !self.writes.blocked.wakeups.is_empty()
    }

    /// See [`Raft::set_quiet`].
    pub fn set_quiet(&mut self, is_quiet: bool) {
        self.common.raft.set_quiet(is_quiet);
    }

    /// Takes a poll from a cluster that has changed its members, and lists this node.
    pub fn note_established(&mut self) {
        self.common.raft.note_established();
    }

    /// Passes a poll, or the result of one, to the timeline's guard. The answers of the other
    /// shards yield a decision.
    pub fn step_timeline(
        &mut self,
        event: crate::timeline::Event,
    ) -> Option<crate::timeline::shards::Decision> {
        let decision = self.control.step_timeline(event, &self.common, self.applier.keyspace());
        self.control.raise_versions(&self.writes, &mut self.common, &mut self.applier);
        decision
    }

    /// See [`Guard::note_found_index`](crate::timeline::Guard::note_found_index).
    pub fn note_found_index(&mut self, peer: NodeId, index: Option<Index>) {
        self.control.timeline.guard.note_found_index(peer, index);
    }

    /// Takes a version floor from this node's disk or archive, or else `from` a peer whose poll or
    /// answer [`Replica::step_timeline`] has just handled.
    pub fn note_version_floor(&mut self, floor: VersionFloor, from: Option<&Peer>) {
        self.control.note_version_floor(floor, from, &self.common.raft, self.applier.keyspace());
        self.control.raise_versions(&self.writes, &mut self.common, &mut self.applier);
    }
}

/// Does `*target = list`, with a fast path for the usual case that neither has an allocation.
#[inline]
fn overwrite<T>(target: &mut Vec<T>, list: Vec<T>) {
    if list.capacity() == 0 && target.capacity() == 0 {
        std::mem::forget(list);
    } else {
        *target = list;
    }
}

/// Returns an entry that this version cannot apply. Once committed, it would stop the node.
fn inapplicable_entry(envelope: &Envelope, limits: &Limits) -> Option<EntryId> {
    let Message::AppendEntries { entries, .. } = &envelope.message else { return None };
    entries.iter().find(|entry| !is_applicable(entry, limits)).map(|entry| entry.id)
}

fn is_applicable(entry: &Entry, limits: &Limits) -> bool {
    match &entry.payload {
        Payload::Command(payload) => {
            payload.len() <= limits.accepted_entry_bytes() && command::is_valid(payload)
        }
        Payload::Noop | Payload::Configuration(_) => true,
    }
}
