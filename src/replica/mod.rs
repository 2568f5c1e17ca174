//! Replicated state machine: a [`Raft`] core, the [`Keyspace`] it feeds, and the pending requests.
//!
//! Like the core, a [`Replica`] is deterministic. It does no I/O and reads no clock: the caller
//! passes in events and the time, then collects the [`Effects`] once per iteration of its event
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
//! | `applier` | the keyspace, unapplied entries, a received snapshot, statistics, audit events |
//! | `writes` | requests that wait for their log entry, blocked clients, the script queue |
//! | `reads` | requests that wait for ReadIndex, the lease check or the ordered index of keys |
//! | `control` | peer reports, digests, operator requests, membership, the split guard |
//!
//! They borrow Raft, the log clock, the limits, the outbox and the leader's per-term state from the
//! replica, as a `Context`.

mod applier;
mod classify;
mod clock;
mod context;
mod control;
mod effects;
mod leadership;
mod outbox;
mod peers;
mod reads;
mod steps;
mod writes;

use std::sync::Arc;

use raftkv_ops::limits::Limits;
use raftkv_storage::health::{AdminAction, Health};
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::keyspace::command::{self, Batch, Position};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::defragment;
use raftkv_storage::keyspace::feed::Recorder;
use raftkv_storage::keyspace::pubsub::Audience;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, View};
use raftkv_storage::members::{Addresses, ClusterStatus, Incarnation, MemberRequest, Roster};
use raftkv_storage::types::{
    Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta, Term,
};

use crate::raft::{
    Envelope, LogRead, Message, Options, Raft, Ready, Recovered, Replayed, Role, Status,
};

use applier::{Applied, Applier};
use classify::{Class, classify};
use clock::Clock;
use context::{Common, Context};
use control::Control;
use leadership::Leadership;
use outbox::Outbox;
use reads::{PendingRead, Reads};
use writes::Writes;

#[allow(deprecated)]
pub use crate::deprecated::{HeavyReads, Turn};
pub(crate) use applier::AuditEvent;
pub use applier::{Done, KeyCounts, Work};
pub use control::{ArchiveDuty, ArchiveEnd, ArchiveTask, LocalFacts};
pub(crate) use control::{
    LISTENING_MS, Origin, Outlook, Restoration, Sighting, SplitGuard, Standing, admits,
};
pub use effects::Effects;
pub use outbox::{OffloadedReads, Outcome, RequestId};
pub(crate) use peers::holds;
pub(crate) use peers::report::HealthReport;
pub use peers::report::{Checkpoint, DiskState, Polled, Report, Settings};
pub use reads::LeaseReads;
pub(crate) use writes::{SCRIPT_QUEUE_TIMEOUT_MS, explain_shortage};
pub use writes::{ScriptControl, ScriptWork, ScriptsDone};

/// A replica of the keyspace.
#[derive(Debug)]
pub struct Replica {
    common: Common,
    applier: Applier,
    writes: Writes,
    reads: Reads,
    pub(crate) control: Control,
    is_script_thread_idle: bool,
}

/// Construction and inspection.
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
            applier: Applier::new(keyspace, &common.raft),
            writes: Writes::new(&common.raft),
            reads: Reads::default(),
            control,
            common,
            is_script_thread_idle: false,
        }
    }

    /// Replaces the default limits.
    #[must_use]
    pub fn with_limits(mut self, limits: Limits) -> Self {
        self.common.limits = limits;
        self
    }

    /// Turns on node reports. The caller must then poll every peer for its [`Replica::report`],
    /// several times a second, and pass each result to [`Replica::handle_polled`]. Also turns on
    /// [disk loss detection](Raft::with_disk_loss_detection).
    #[must_use]
    pub fn with_settings(mut self, settings: Settings) -> Self {
        self.control.monitor.enable_reports(settings);
        self.common.raft = self.common.raft.with_disk_loss_detection();
        self
    }

    /// Restores [`Replica::diverged_at`] from before a restart.
    #[must_use]
    pub fn with_diverged_at(mut self, index: Option<Index>) -> Self {
        self.control.monitor.set_diverged_at(index, &mut self.common.raft);
        self
    }

    /// Returns the Raft status, with the applied index of the keyspace.
    #[must_use]
    pub fn status(&self) -> Status {
        Status { applied: self.applied(), ..self.common.raft.status() }
    }

    /// Returns the Raft core.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.common.raft
    }

    /// See [`Keyspace::defragment`].
    pub fn defragment(
        &mut self,
        cursor: &mut defragment::Cursor,
        bytes: usize,
    ) -> defragment::Progress {
        // Shared keys cannot move.
        self.applier.fork = None;
        self.applier.keyspace_mut().defragment(cursor, bytes)
    }

    /// Returns the keyspace as applied. Reading it directly is not linearizable.
    #[must_use]
    pub fn keyspace(&self) -> &Keyspace {
        self.applier.keyspace()
    }

    /// Returns a view of the keyspace as applied.
    #[must_use]
    pub fn view(&self) -> View {
        self.applier.keyspace().view()
    }

    /// Returns the last index applied to the keyspace. [`Raft::applied`] may be higher: it includes
    /// entries that are queued or being applied on a worker thread.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applier.applied(&self.common.raft)
    }

    /// Returns the users after all entries of the log, if the unapplied ones change them. Those may
    /// never commit.
    #[must_use]
    pub fn logged_users(&self) -> Option<Users> {
        self.applier.logged_users(&self.common.raft)
    }

    /// Returns the lease read counters.
    #[must_use]
    pub fn lease_reads(&self) -> LeaseReads {
        self.reads.lease_reads()
    }

    /// Borrows the parts that serve requests, and their context.
    pub(crate) fn parts(&mut self) -> (Context<'_>, &mut Writes, &mut Reads) {
        let cx = self.common.context(&mut self.applier, self.control.monitor.peers());
        (cx, &mut self.writes, &mut self.reads)
    }
}

/// Time, network and disk events.
impl Replica {
    /// Sets the wall clock, in milliseconds since 1970, and the monotonic clock of
    /// [`Replica::set_now`]. Call it before the other events of an iteration.
    pub fn set_clocks(&mut self, wall_ms: u64, now_us: u64) {
        self.common.clock.advance(wall_ms, now_us / 1_000);
        self.set_now(now_us);
    }

    /// Sets the wall clock alone. Every forward step then counts as elapsed time, also one that
    /// corrects a step back, so prefer [`Replica::set_clocks`].
    pub fn set_time(&mut self, wall_ms: u64) {
        self.common.clock.advance_wall(wall_ms);
    }

    /// Sets the monotonic clock for leases, in microseconds ([`Raft::set_now`]). Call it before the
    /// other events of an iteration.
    pub fn set_now(&mut self, now_us: u64) {
        self.common.raft.set_now(now_us);
    }

    /// Advances the Raft timers by one tick.
    ///
    /// `disk_hangs` overrides [`Replica::set_disk`] with [`DiskState::Hung`] until the next tick.
    /// A tick may begin a leadership transfer, during which writes are refused.
    pub fn tick(&mut self, disk_hangs: bool) {
        self.control.tick(disk_hangs, &mut self.common, &self.applier);
        self.common.raft.tick();
        self.writes.tick(&mut self.common);
        let cut = self.common.raft.trim(self.applied());
        if !cut.is_empty() {
            self.common.outbox.discard(Box::new(cut));
        }
    }

    /// Handles a message from a peer. If it carries an entry that this version cannot apply, drops
    /// the message and returns that entry's id: once committed, it would stop the node.
    pub fn step(&mut self, envelope: Envelope) -> Option<EntryId> {
        let limits = &self.common.limits;
        if let Message::AppendEntries { entries, .. } = &envelope.message
            && let Some(entry) = entries.iter().find(|entry| !is_applicable(entry, limits))
        {
            return Some(entry.id);
        }
        self.control.step(envelope, &mut self.common);
        None
    }

    /// Replicates to all followers in the next iteration, not only to the preferred quorum.
    pub fn replicate_to_all(&mut self) {
        self.common.raft.replicate_to_all();
    }

    /// See [`Raft::set_eager`].
    pub fn set_eager(&mut self, follower: NodeId, is_eager: bool) {
        self.common.raft.set_eager(follower, is_eager);
    }

    /// Reports that the log is durable up to this entry.
    pub fn persisted(&mut self, last: EntryId) {
        self.common.raft.persisted(last);
    }

    /// Sets the state of the disk. A leader whose disk is not healthy gives way to a voter with a
    /// working majority, if there is one. A node with a full or hung disk does not campaign.
    pub fn set_disk(&mut self, disk: DiskState) {
        self.control.monitor.set_disk(disk);
    }

    /// Returns whether this node is a leader that is about to give way, because it is unfit.
    pub(crate) fn should_yield(&self) -> bool {
        self.control.monitor.should_yield(&self.common.raft)
    }

    /// Names the leader while this node's forwarding stream to it fails.
    pub(crate) fn set_undialable_leader(&mut self, leader: Option<NodeId>) {
        self.control.monitor.set_undialable_leader(leader);
    }

    /// Reports that the stream to a peer broke.
    pub fn report_unreachable(&mut self, to: NodeId) {
        self.common.raft.report_unreachable(to);
    }

    /// Reports that a chunk of a large entry has arrived from a leader.
    pub fn report_receiving(&mut self, from: NodeId, term: Term) {
        self.common.raft.report_receiving(from, term);
    }

    /// Reports that the stream from a peer has ended.
    pub fn report_stream_ended(&mut self, from: NodeId) {
        self.common.raft.report_stream_ended(from);
    }
}

/// Client requests.
impl Replica {
    /// Submits a batch, whose outcome is returned by a later iteration. Returns whether the batch
    /// was appended to the log or queued for it. Scripts need [`Replica::set_script_thread_idle`].
    pub fn submit(&mut self, request: RequestId, mut batch: Batch) -> bool {
        // Leadership may be won and lost within one iteration. A request in between must still end.
        self.sync_leadership();
        let service = self.control.service(&self.common.raft);
        let (cx, writes, reads) = &mut self.parts();
        writes.retry_blocked(cx);
        let header = cx.stamp();
        steps::limit(&mut batch, header, cx);
        cx.applier.keyspace().log_key_misses(&mut batch);
        // Reads are authorized when they run.
        if batch.has_writes() {
            cx.clock.start();
            let users = cx.leadership.as_ref().map(|it| it.users(cx.raft, cx.applier));
            batch.reauthorize(users.unwrap_or(cx.applier.users()));
        }
        match classify(&batch, header, service, cx) {
            Class::Refused(error) => cx.outbox.respond(request, Err(error)),
            Class::AboveLevel(reply) => writes.refuse_above_level(request, &batch, reply, cx),
            Class::Read => reads.submit_batch(request, batch, header, cx),
            Class::NoopWrite(dry_run) => {
                reads.submit(
                    request,
                    PendingRead::NoopWrite(Box::new(batch), dry_run),
                    0,
                    false,
                    cx,
                );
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

    /// Returns the feature level at which an entry that is proposed now will be applied.
    pub(crate) fn proposal_level(&self) -> FeatureLevel {
        self.applier.proposal_level()
    }

    /// Submits a blocking command. If it finds nothing, the client stays blocked until data
    /// arrives or [`Replica::stop_waiting`] is called.
    pub fn wait(&mut self, request: RequestId, call: Call, origin: u64) {
        self.block(request, call.into(), origin);
    }

    /// As [`Replica::wait`], with a database and a deduplication ID.
    pub fn block(&mut self, request: RequestId, call: BlockedCall, origin: u64) {
        let mut batch = Batch::attempt(&call);
        batch.set_origin(origin);
        self.writes.blocked.insert(request, call);
        self.submit(request, batch);
    }

    /// Returns the call of a blocked client, with XREAD's `$` resolved, for a retry elsewhere.
    #[must_use]
    pub fn blocked_call(&self, request: RequestId) -> Option<&BlockedCall> {
        self.writes.blocked.call(request)
    }

    /// Names the local client of a forwarded request, as [`Batch::set_origin`] does on the leader.
    pub fn set_forwarded_origin(&mut self, id: DedupId, origin: u64) {
        self.applier.set_forwarded_origin(id, origin);
    }

    /// Unblocks a client. It gets the result of its attempt if one is in flight, or else nil.
    pub fn stop_waiting(&mut self, request: RequestId) {
        self.writes.blocked.cancel(request, &mut self.common.outbox);
    }

    /// Returns whether any state about blocked clients remains.
    #[must_use]
    pub fn has_blocked_clients(&self) -> bool {
        self.writes.blocked.holds_state()
    }
}

/// Scripts.
impl Replica {
    /// Lets commands such as SCRIPT KILL reach the running script.
    pub fn set_script_control(&mut self, control: Arc<dyn ScriptControl>) {
        self.writes.set_script_control(control);
    }

    /// Sets whether an iteration may return an [`Effects::script_job`]. The default is false.
    pub fn set_script_thread_idle(&mut self, is_idle: bool) {
        self.is_script_thread_idle = is_idle;
    }

    /// Returns whether a job is on the script thread. Writes are held until it ends.
    #[must_use]
    pub fn is_running_scripts(&self) -> bool {
        !self.writes.can_propose()
    }

    /// Appends the effects of a job. An iteration must follow.
    pub fn finish_scripts(&mut self, done: ScriptsDone) {
        self.sync_leadership();
        let (cx, writes, reads) = &mut self.parts();
        writes.finish_scripts(done, cx);
        reads.submit_script_replies(writes, cx);
        writes.release_held(cx);
    }

    /// Ends the requests of the running job as not done, and lets the held writes proceed.
    pub fn abandon_scripts(&mut self) {
        let (cx, writes, _) = &mut self.parts();
        writes.abandon_scripts(cx);
    }
}

/// Iterations: applying entries and serving reads.
impl Replica {
    /// Sets whether this iteration records [`Effects::changes`].
    pub fn want_changes(&mut self, is_wanted: bool) {
        self.applier.set_observed(is_wanted);
    }

    /// Sets the subscribers for which pub/sub messages are recorded.
    pub fn set_audience(&mut self, audience: Arc<dyn Audience>) {
        self.applier.set_audience(audience);
    }

    /// Starts recording the change feed; see [`Keyspace::record_feed`].
    pub fn record_feed(&mut self, capacity: usize) {
        self.applier.keyspace_mut().record_feed(capacity);
    }

    /// Returns the recorded events, and the index up to which they are complete. Pass them to
    /// [`Feed::publish`](raftkv_storage::keyspace::feed::Feed::publish) after every iteration.
    /// They are not moved into [`Effects`], so that their buffer is reused.
    pub fn feed(&mut self) -> (&mut Recorder, Index) {
        let applied = self.applied();
        (self.applier.keyspace_mut().feed(), applied)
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
    /// the clock of [`Replica::set_now`].
    pub fn iterate(&mut self, now_us: impl FnOnce() -> u64) -> Effects {
        let ready = self.begin_iteration();
        self.end_iteration(ready, now_us)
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
        self.control.advance(&mut self.writes, &mut self.common, &mut self.applier);
        let (cx, writes, _) = &mut self.parts();
        writes.advance(cx);
        cx.outbox.clear_iteration_request();
        cx.applier.reset_budget();
        let ready = cx.raft.ready();
        writes.observe(&ready.write, cx.outbox);
        cx.applier.observe(&ready.write, cx.raft, cx.outbox);
        self.control.observe(&ready.write, &self.common.raft, self.applier.keyspace());
        ready
    }

    /// Runs the second half of an iteration: applies committed entries, serves reads and starts
    /// background jobs.
    pub fn end_iteration(&mut self, ready: Ready, now_us: impl FnOnce() -> u64) -> Effects {
        let mut effects = self.apply_and_serve(ready, now_us);
        effects.digest_job = self.control.take_digest_job();
        let may_start_scripts = self.is_script_thread_idle;
        let (cx, writes, _) = &mut self.parts();
        if may_start_scripts {
            effects.script_job = writes.start_scripts(cx).map(Box::new);
        }
        effects.published = cx.applier.take_messages();
        effects.key_counts = cx.applier.take_key_counts();
        effects.audit_events = cx.applier.take_audit_events();
        effects.log_reads = cx.raft.take_log_reads();
        effects.election_events = cx.raft.take_election_events();
        effects.lost_peers.extend(std::iter::from_fn(|| cx.raft.take_lost_peer()));
        effects
    }

    /// Applies committed entries and serves reads. Returns only the effects that concern Raft and
    /// the requests.
    pub(crate) fn apply_and_serve(
        &mut self,
        ready: Ready,
        now_us: impl FnOnce() -> u64,
    ) -> Effects {
        let offloaded_entry = self.apply_committed(ready.committed);
        let (cx, writes, reads) = &mut self.parts();
        // A new leader may just have applied entries of a predecessor whose clock was ahead.
        cx.clock.catch_up(cx.applier.keyspace(), cx.applier.applied(cx.raft));
        reads.serve_confirmed(&ready.reads, writes, cx);
        reads.redirect(&ready.refused, cx);
        reads.serve_leased(&ready.leased, now_us, writes, cx);
        reads.serve_listings(cx);
        self.sync_leadership();
        let (cx, writes, reads) = &mut self.parts();
        reads.submit_script_replies(writes, cx);
        let changes = cx.applier.take_changes();
        writes.update_blocked(&changes, cx);
        cx.applier.collect_garbage(cx.outbox);
        Effects {
            messages: ready.messages,
            write: ready.write,
            messages_after_sync: ready.promises,
            changes,
            blocked: writes.blocked.take_newly_blocked(),
            positions: cx.outbox.take_positions(),
            outcomes: cx.outbox.take_outcomes(),
            offloaded_reads: cx.outbox.take_offloaded_reads(),
            offloaded_entry,
            garbage: cx.outbox.take_garbage(),
            ..Effects::default()
        }
    }

    /// Updates the parts after a change of leader, and ends requests that relied on the old one.
    fn sync_leadership(&mut self) {
        let Common { raft, outbox, .. } = &mut self.common;
        self.reads.sync_leader(raft, outbox);
        let leads = raft.role() == Role::Leader;
        if leads.then(|| raft.term()) == self.common.leader_term() {
            return;
        }
        let (cx, writes, _) = &mut self.parts();
        if cx.leadership.take().is_some() {
            // All pending writes are of the old term, because `submit` calls this function first.
            writes.step_down(cx);
            // A follower learns of changes too late to keep client caches current.
            cx.applier.mark_all_changed();
        }
        cx.clock.set_leader(leads, cx.raft.applied());
        cx.applier.forget_upgrades();
        if leads {
            *cx.leadership = Some(Leadership::new(cx.raft, cx.applier));
            self.control.become_leader(&self.writes, &mut self.common, &mut self.applier);
        }
    }

    /// Applies committed entries until the budget is spent, or one has to be offloaded.
    fn apply_committed(&mut self, committed: Vec<Entry>) -> Option<Box<Work>> {
        self.applier.enqueue(committed);
        loop {
            if self.reads.has_fences()
                && let (cx, writes, reads) = &mut self.parts()
                && !reads.pass_fence(writes, cx)
            {
                break;
            }
            let Some(entry) = self.applier.next_entry(&self.common.limits) else { break };
            let mut write = self.writes.take(entry.id, &mut self.common);
            let clock_ms = self.common.clock.now_ms();
            let applied = self.applier.apply(&entry, &mut write, clock_ms, &self.common.limits);
            let Some(applied) = applied else {
                control::note_offloaded(&entry, &mut self.parts().0);
                return Some(Box::new(self.applier.offload(entry, write, clock_ms)));
            };
            self.finish_entry(applied);
        }
        if self.applier.can_apply() {
            self.common.outbox.request_iteration();
        }
        None
    }

    /// Takes the result of [`Work::run`]. Its replies are valid even if a snapshot has replaced the
    /// keyspace in the meantime.
    pub fn finish(&mut self, done: Done) {
        let applied = self.applier.finish_offloaded(done, &mut self.common.outbox);
        // The entry may have changed the clock offset.
        self.common.clock.catch_up(self.applier.keyspace(), self.applied());
        self.finish_entry(applied);
    }

    fn finish_entry(&mut self, mut applied: Applied) {
        self.applier.record(&mut applied, self.common.leader_term());
        self.control.monitor.note_applied(self.applier.keyspace(), &self.common.clock);
        self.writes.complete(applied, &mut self.common);
    }
}

/// Snapshots.
impl Replica {
    /// Returns the metadata and contents of a snapshot at the applied index.
    #[must_use]
    pub fn snapshot(&self) -> (SnapshotMeta, View) {
        (self.common.raft.snapshot_meta(self.applied()), self.view())
    }

    /// Estimates the bytes of log that a snapshot taken now would cover. Entries that are not
    /// applied yet, most of the log after a restart, are assumed to be of average size.
    #[must_use]
    pub fn bytes_since_snapshot(&self) -> usize {
        let raft = self.raft();
        let since = |index: Index| index.saturating_sub(raft.snapshot().index) as f64;
        let applied = since(self.applied()) / since(raft.applied()).max(1.0);
        (raft.bytes_since_snapshot() as f64 * applied) as usize
    }

    /// Compacts the log. A snapshot up to this entry must be durable.
    pub fn compact(&mut self, last: EntryId) {
        self.common.outbox.discard(Box::new(self.common.raft.compact(last)));
    }

    /// Handles a snapshot from the leader. [`Effects::write`] shows whether it is installed.
    pub fn install(&mut self, envelope: Envelope, keyspace: Keyspace) {
        let Message::InstallSnapshot { meta } = &envelope.message else { return };
        self.applier.stage_snapshot(meta.clone(), keyspace, &mut self.common.outbox);
        self.common.raft.step(envelope);
    }

    /// Reports whether the transport has delivered a snapshot to a follower.
    pub fn report_snapshot(&mut self, to: NodeId, delivered: bool) {
        self.common.raft.report_snapshot(to, delivered);
    }
}

/// The log on disk.
impl Replica {
    /// See [`Raft::with_stored_log`]. The caller must then perform [`Effects::log_reads`].
    #[must_use]
    pub fn with_stored_log(mut self, replayed: Replayed) -> Self {
        self.writes.note_replayed(&replayed);
        self.common.raft = self.common.raft.with_stored_log(replayed);
        self
    }

    /// See [`Raft::set_log_retention`].
    pub fn set_log_retention(&mut self, active_bytes: usize, silent_bytes: usize) {
        self.common.raft.set_log_retention(active_bytes, silent_bytes);
    }

    /// See [`Raft::finish_log_read`].
    pub fn finish_log_read(&mut self, read: LogRead, entries: Vec<Entry>) {
        self.common.raft.finish_log_read(read, entries);
    }

    /// Turns on the bookkeeping for a log archive. After each tick, the caller must then perform
    /// [`Replica::archive_task`], and keep the log above its [floor](ArchiveTask::log_floor).
    pub fn enable_archive(&mut self) {
        self.control.archiving = Some(Default::default());
    }

    /// Returns what to upload; `None` without an archive.
    #[must_use]
    pub fn archive_task(&self) -> Option<ArchiveTask> {
        self.control.archive_task(&self.common)
    }

    /// Reports that a restore from the archive can reach this index.
    pub fn set_archived(&mut self, index: Index) {
        self.control.archiving.iter_mut().for_each(|archiving| archiving.advance(index));
    }

    /// Returns whether unapplied entries have filled the log's memory, so that it must not grow.
    pub(crate) fn is_log_memory_full(&self) -> bool {
        let Common { raft, limits, .. } = &self.common;
        raft.log_bytes_in_memory() > limits.log_bytes() * 2 + limits.cached_log_bytes()
    }
}

/// Cluster monitoring and administration.
impl Replica {
    /// Returns this node's report.
    #[must_use]
    pub fn report(&self) -> Report {
        self.control.report(&self.writes, &self.common, &self.applier)
    }

    /// Takes the facts about the process that affect [`Replica::health`]. Call it before each tick.
    pub fn set_local_facts(&mut self, facts: LocalFacts) {
        self.control.set_local_facts(facts);
    }

    /// Returns this node's report for a peer, which learns from it whether it was removed.
    #[must_use]
    pub fn report_for(&self, peer: NodeId) -> Report {
        Report { is_recipient_removed: self.roster().is_removed(peer), ..self.report() }
    }

    /// Takes the result of a poll that began at `sent_us`, by the monotonic clock of
    /// [`Replica::set_clocks`].
    pub fn handle_polled(&mut self, from: NodeId, sent_us: u64, polled: Polled) {
        let Common { raft, clock, .. } = &mut self.common;
        self.control.monitor.handle_polled(from, sent_us / 1_000, polled, raft, clock);
    }

    /// Returns the health of this replica, and its view of the others.
    #[must_use]
    pub fn health(&self) -> Health {
        self.control.health(&self.writes, &self.common, self.applier.keyspace())
    }

    /// Records the result of an [`Effects::digest_job`], and compares it with the peers' digests.
    pub fn finish_digest(&mut self, checkpoint: Checkpoint) {
        self.control.monitor.finish_digest(checkpoint, &mut self.common.raft);
    }

    /// Returns the index at which this replica was found to differ from a majority.
    #[must_use]
    pub fn diverged_at(&self) -> Option<Index> {
        self.control.monitor.diverged_at()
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

    /// Takes an operator's request. Its outcome is one reply: an integer as [`AdminAction`]
    /// describes it, or an error with the reason for the refusal.
    pub fn administer(&mut self, request: RequestId, action: AdminAction) {
        self.control.administer(request, action, &mut self.common);
    }
}

/// Membership. It needs the reports of [`Replica::with_settings`].
impl Replica {
    /// Sets this node's addresses. The leader logs them when a report shows that they have changed.
    pub fn advertise(&mut self, addresses: Addresses) {
        self.control.monitor.advertise(addresses);
    }

    /// Returns the last roster in the log, committed or not. It is empty below feature level 3.
    #[must_use]
    pub fn roster(&self) -> &Arc<Roster> {
        self.control.roster()
    }

    /// Takes a membership request. Its outcome is one reply, as [`MemberRequest`] describes it, or
    /// a `TRYAGAIN` error. It may begin a leadership transfer, during which writes are refused.
    pub fn change_members(&mut self, request: RequestId, change: MemberRequest) {
        self.control.change_members(request, change, &mut self.common);
    }

    /// Makes an empty node listen for an existing cluster before it founds one. With `needs_all`,
    /// it also waits until all other founders are known to be empty, and not only a majority.
    #[must_use]
    pub fn with_founding_guard(mut self, needs_all: bool) -> Self {
        self.control.guard_founding(needs_all, &mut self.common.raft);
        self
    }

    /// Returns what this node knows of the other founders, unless it has a log.
    pub(crate) fn outlook(&self) -> Option<Outlook> {
        self.control.outlook(&self.common.raft)
    }

    /// Takes a poll from a cluster that has changed its members, and lists this node.
    pub(crate) fn note_established(&mut self) {
        self.common.raft.note_established();
    }

    /// Turns on the split guard. The caller must then also poll the peers that it awaits.
    pub(crate) fn with_split_guard(mut self, split_guard: SplitGuard) -> Self {
        self.control.set_split_guard(split_guard, &self.common.raft);
        self
    }

    pub(crate) fn split_guard(&self) -> &SplitGuard {
        &self.control.split_guard
    }

    /// Passes the result of any poll to the split guard.
    pub(crate) fn observe_peer(&mut self, peer: NodeId, sighting: Option<Sighting>) {
        self.control.split_guard.observe(peer, sighting);
    }

    /// Returns whether this node's removal is known to be committed. It should then exit.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.control.monitor.is_removed()
    }

    /// Returns the members as this node sees them. The leader's view is the most exact.
    #[must_use]
    pub fn cluster_status(&self) -> ClusterStatus {
        self.control.status(&self.report(), &self.common, &self.applier)
    }
}

/// Incarnations, which let a removed id join again.
impl Replica {
    /// Sets the stored incarnation of this node, and lets removed ids join from feature level 6.
    ///
    /// The caller must then send [`Replica::incarnation`] with every message and report, step only
    /// what [`Replica::admits`], and ignore the reports of lower incarnations than the roster's.
    #[must_use]
    pub fn with_incarnation(mut self, incarnation: Incarnation) -> Self {
        self.control.set_incarnation(incarnation, &mut self.common.raft);
        self
    }

    /// Returns this node's incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.control.incarnation.number
    }

    /// Returns the incarnation to give in a poll; `None` while this node may still become any.
    #[must_use]
    pub fn claimed_incarnation(&self) -> Option<Incarnation> {
        self.control.incarnation.claimed(&self.common.raft)
    }

    /// Returns whether a message from this incarnation of its sender may be stepped.
    #[must_use]
    pub fn admits(&self, envelope: &Envelope, sender: Incarnation) -> bool {
        admits(&envelope.message, sender, self.roster().incarnation(envelope.from))
    }

    /// Takes this node's incarnation in the roster of a peer that polls it. If that changes
    /// [`Replica::incarnation`], the caller must store it durably before it sends anything.
    pub fn learn_incarnation(&mut self, from: NodeId, given: Incarnation) {
        self.control.learn_incarnation(from, given, &mut self.common.raft);
    }

    /// Like [`Replica::report_for`], for a peer with this [`Replica::claimed_incarnation`].
    #[must_use]
    pub fn report_for_incarnation(&self, peer: NodeId, claimed: Option<Incarnation>) -> Report {
        let is_removed = claimed.is_some_and(|claimed| claimed < self.roster().incarnation(peer));
        Report { is_recipient_removed: is_removed, ..self.report() }
    }
}

fn is_applicable(entry: &Entry, limits: &Limits) -> bool {
    match &entry.payload {
        Payload::Command(payload) => {
            payload.len() <= limits.accepted_entry_bytes() && command::is_valid(payload)
        }
        Payload::Noop | Payload::Configuration(_) => true,
    }
}
