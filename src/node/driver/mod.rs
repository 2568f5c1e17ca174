//! The event loop: feeds events to the replica and performs the I/O that it asks for.
//!
//! One iteration does the following, in order:
//!
//! 1. Wait for an event. Other tasks run at least once between iterations, and queue theirs.
//! 2. Handle finished background work and disk writes, the tick, and messages from peers.
//! 3. Pass client requests through the [`Pipeline`] to the replica, or to the leader.
//! 4. Advance the replica: send messages, queue the log write, apply committed entries and reply.
//!
//! Everything in an iteration shares one log write, one fsync, one message per peer and one
//! ReadIndex round. All decisions about consistency are the replica's.

mod audit_log;
mod cluster;
mod election_log;
mod fatal;
mod heap;
mod log_reads;
mod members;
mod monitor;
mod named_peers;
mod pipeline;
mod recorder;
mod removal;
mod scripts;
mod status;
mod telemetry;
mod timer;
mod transfer;
mod users;
mod workers;

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_frontends::backend::NodeStatus;
use raftkv_frontends::console::{NodeState, Resources};
use raftkv_storage::keyspace::pubsub::Audience;
use raftkv_storage::snapshot::Received;
use raftkv_storage::types::{Entry, NodeId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinError;
use tokio::time::{Instant, MissedTickBehavior};

use super::archive::Archiver;
use super::backup;
use super::clock;
use super::console;
use super::disk::{Disk, Done};
use super::markers::incarnation;
use super::peers::contacts::Caller;
use super::peers::reports::ReportEvent;
use super::request::{Control, Request};
use super::shared::Shared;
use super::snapshots::{Snapshots, Space, Taken};
use crate::raft;
use crate::replica::{self, LocalFacts, Replica};
use crate::transport::{Inbound, Transport, forward};
pub(super) use cluster::ClusterView;
use fatal::Fatal;
use heap::Heap;
pub(super) use log_reads::LogReads;
pub(super) use members::Members;
pub(super) use monitor::Monitor;
pub(super) use named_peers::NamedPeers;
pub(super) use pipeline::Forwarding;
use pipeline::{Context, Pipeline};
use recorder::Recorder;
use removal::Removal;
use scripts::ScriptThread;
use telemetry::Telemetry;
use timer::Timer;
use transfer::LeadershipTransfer;
use users::UsersView;
use workers::Workers;

/// The unit of Raft's timeouts.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// The maximum of events taken from one channel at once. It keeps an iteration short enough for
/// heartbeats under any load.
const EVENTS_MAX: usize = 1024;

/// Where the loop's events come from.
#[derive(Debug)]
pub(super) struct Sources {
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) inbound: mpsc::Receiver<Inbound>,
    pub(super) forwarded: mpsc::Receiver<(NodeId, forward::Event)>,
    pub(super) reports: mpsc::Receiver<ReportEvent>,
    pub(super) done: mpsc::UnboundedReceiver<Done>,
    pub(super) taken: mpsc::UnboundedReceiver<Taken>,
}

/// The components that start-up creates for the event loop.
pub(super) struct Parts {
    pub(super) replica: Replica,
    pub(super) disk: Disk,
    pub(super) log_reads: LogReads,
    pub(super) archiver: Option<Archiver>,
    pub(super) transport: Transport,
    pub(super) forwarding: Forwarding,
    pub(super) snapshots: Snapshots,
    pub(super) cluster: ClusterView,
    pub(super) members: Members,
    pub(super) named_peers: NamedPeers,
    pub(super) shared: Arc<Shared>,
    pub(super) monitor: Monitor,
}

/// The event loop and the components that it coordinates.
#[derive(Debug)]
pub(super) struct Driver {
    replica: Replica,
    disk: Disk,
    log_reads: LogReads,
    archiver: Option<Archiver>,
    transport: Transport,
    snapshots: Snapshots,
    workers: Workers,
    heap: Heap,
    scripts: ScriptThread,
    pipeline: Pipeline,
    cluster: ClusterView,
    members: Members,
    named_peers: NamedPeers,
    removal: Removal,
    users: UsersView,
    shared: Arc<Shared>,
    transfer: LeadershipTransfer,
    monitor: Monitor,
    telemetry: Telemetry,
    recorder: Option<Box<Recorder>>,
    /// The start of the current iteration.
    now: Instant,
    /// The wall clock and the monotonic clock at that time.
    clocks_ms: (u64, u64),
}

enum Event {
    Stop,
    Done(Done),
    Tick,
    Inbound,
    Requests,
    Forwarded((NodeId, forward::Event)),
    Taken(Taken),
    LogRead(Result<(raft::LogRead, Vec<Entry>), JoinError>),
    Report(ReportEvent),
    Applied(Result<Box<replica::Done>, JoinError>),
    ScriptsDone(replica::ScriptsDone),
    Wake,
}

impl Driver {
    pub(super) fn new(parts: Parts) -> Self {
        let Parts { mut replica, shared, .. } = parts;
        let now = Instant::now();
        replica.set_audience(shared.subscriptions.clone());
        replica.record_feed(shared.limits.watch_history_bytes());
        shared.set_feature_level(replica.keyspace().cluster().level);
        Self {
            users: UsersView::new(&replica, &shared),
            scripts: ScriptThread::new(Arc::clone(&shared), &mut replica),
            replica,
            disk: parts.disk,
            log_reads: parts.log_reads,
            archiver: parts.archiver,
            transport: parts.transport,
            snapshots: parts.snapshots,
            workers: Workers::new(Arc::clone(&shared.metrics)),
            heap: Heap::new(&shared, now),
            telemetry: Telemetry::new(Arc::clone(&shared.metrics)),
            pipeline: Pipeline::new(parts.forwarding, Arc::clone(&shared), now),
            cluster: parts.cluster,
            members: parts.members,
            named_peers: parts.named_peers,
            removal: Removal::default(),
            shared,
            transfer: LeadershipTransfer::default(),
            monitor: parts.monitor,
            recorder: None,
            now,
            clocks_ms: (0, 0),
        }
    }

    /// Tells the frontends that recovery has finished and requests are accepted.
    pub(super) fn set_loaded(&mut self) {
        self.cluster.set_suspended(self.replica.split_guard().is_suspended());
        self.members.sync(&mut self.replica, &mut self.cluster, &mut self.transport, &self.shared);
        self.cluster.set_loaded();
    }

    pub(super) fn archiver(&self) -> Option<Archiver> {
        self.archiver.clone()
    }

    /// Blocks until the disk thread exits. Returns whether all queued writes are durable.
    pub(super) fn close_disk(&mut self) -> bool {
        self.disk.close()
    }

    /// Drops all components but the replica, which takes long to free.
    pub(super) fn into_replica(self) -> Replica {
        self.replica
    }

    /// Runs until `stop` is signalled or a fatal error occurs.
    pub(super) async fn run(
        &mut self,
        mut sources: Sources,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<(), Fatal> {
        let mut ticks = tokio::time::interval(TICK);
        // A paused process has missed messages as well as ticks. Replaying the ticks would start an
        // election at once and expire its lease grants early.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut inbound = Vec::with_capacity(EVENTS_MAX);
        let mut timer = Timer::new();
        loop {
            let wake = self.wake_at();
            let mut has_yielded = false;
            let event = tokio::select! {
                biased;
                _ = &mut stop => Event::Stop,
                // Rare events come first, or the busy channels could starve them.
                Some(taken) = sources.taken.recv() => Event::Taken(taken),
                Some(applied) = self.workers.next_applied() => Event::Applied(applied),
                _ = ticks.tick() => Event::Tick,
                Some(report) = sources.reports.recv() => Event::Report(report),
                Some(read) = self.log_reads.next() => Event::LogRead(read),
                Some(done) = self.scripts.next_done() => Event::ScriptsDone(done),
                done = sources.done.recv() => Event::Done(done.ok_or(Fatal::DiskThread)?),
                _ = sources.inbound.recv_many(&mut inbound, EVENTS_MAX) => Event::Inbound,
                Some(request) = sources.requests.recv(), if !self.transfer.is_active() => {
                    self.shared.group_commit.push(request, Instant::now());
                    Event::Requests
                }
                () = self.shared.group_commit.changed(), if !self.transfer.is_active() => {
                    Event::Requests
                }
                // Every iteration drains these two, so they need no priority.
                Some(event) = sources.forwarded.recv() => Event::Forwarded(event),
                () = self.pipeline.job_finished(&self.replica) => Event::Wake,
                () = timer.wait_until(wake) => Event::Wake,
                // Polled only if no event is ready, so the loop is about to be suspended.
                event = poll_fn(|_| {
                    has_yielded = true;
                    Poll::Pending
                }) => event,
            };
            if matches!(event, Event::Requests) {
                self.now = Instant::now();
                if !self.shared.group_commit.is_due(self.now) {
                    continue;
                }
            }
            // The runtime has run the ready tasks meanwhile, and a yield costs an `epoll_wait`. A
            // tick always yields, so that a paused process reads its sockets before any timeout.
            if !has_yielded || matches!(event, Event::Tick) {
                tokio::task::yield_now().await;
            }
            self.read_clocks();
            if self.iterate(event, &mut sources, &mut inbound)?.is_break() {
                return Ok(());
            }
        }
    }

    /// Handles an event and all others that are queued. Breaks if the node is to stop.
    fn iterate(
        &mut self,
        event: Event,
        sources: &mut Sources,
        inbound: &mut Vec<Inbound>,
    ) -> Result<ControlFlow<()>, Fatal> {
        let is_tick = matches!(event, Event::Tick);
        match event {
            Event::Stop => {
                self.pipeline.stop(self.now);
                return Ok(ControlFlow::Break(()));
            }
            Event::Done(done) => self.handle_done(done)?,
            Event::Taken(taken) => self.handle_taken(taken),
            Event::Report(report) => self.handle_report(report)?,
            Event::Applied(Ok(done)) => self.replica.finish(*done),
            Event::LogRead(Ok((read, entries))) => self.replica.finish_log_read(read, entries),
            // A panic is as fatal on a worker as it is here.
            Event::Applied(Err(error)) | Event::LogRead(Err(error)) => {
                std::panic::resume_unwind(error.into_panic())
            }
            Event::ScriptsDone(done) => self.replica.finish_scripts(done),
            Event::Forwarded(event) => self.pipeline.handle_forwarded(event, &mut self.replica),
            Event::Tick | Event::Inbound | Event::Requests | Event::Wake => {}
        }
        while let Ok(done) = sources.done.try_recv() {
            self.handle_done(done)?;
        }
        if is_tick {
            // After the disk's reports, or a paused process would see a hung disk.
            self.handle_tick();
        }
        inbound.extend(drain(&mut sources.inbound, EVENTS_MAX - inbound.len()));
        for inbound in inbound.drain(..) {
            self.handle_inbound(inbound)?;
        }
        for event in drain(&mut sources.forwarded, EVENTS_MAX) {
            self.pipeline.handle_forwarded(event, &mut self.replica);
        }
        self.transfer.follow(self.replica.raft(), self.now);
        if !self.transfer.is_active() {
            let (pipeline, mut context) = self.pipeline();
            for control in pipeline.submit(drain(&mut sources.requests, EVENTS_MAX), &mut context) {
                self.handle_control(control);
            }
        }
        self.transfer.start_if_requested(&mut self.replica);
        self.advance(None)?;
        if is_tick {
            // Updates the members' liveness. It follows `advance`, which logs why a role changed.
            self.cluster.publish(self.replica.raft());
        }
        if self.transfer.has_ended(self.replica.raft()) {
            // The shutdown task reads the new leader from the published view.
            self.cluster.publish(self.replica.raft());
            self.transfer.finish();
        }
        self.transfer.follow(self.replica.raft(), self.now);
        Ok(ControlFlow::Continue(()))
    }

    fn pipeline(&mut self) -> (&mut Pipeline, Context<'_>) {
        let Self { pipeline, replica, disk, snapshots, workers, now, .. } = self;
        (pipeline, Context { replica, disk, snapshots, workers, now: *now })
    }

    fn read_clocks(&mut self) {
        self.now = Instant::now();
        let (wall_ms, now_us) = (clock::wall_ms(), clock::now_us());
        let clocks_ms = (wall_ms, now_us / 1_000);
        // The log clock counts milliseconds, and each update compares the clocks of all voters.
        if std::mem::replace(&mut self.clocks_ms, clocks_ms) == clocks_ms {
            self.replica.set_now(now_us);
        } else {
            self.replica.set_clocks(wall_ms, now_us);
        }
    }

    /// Returns when the next iteration is due if no event arrives.
    fn wake_at(&self) -> Option<Instant> {
        let wake = self.replica.wake_at_ms().map(|at| {
            let wait = at.saturating_sub(clock::wall_ms());
            if wait == 0 { self.now } else { Instant::now() + Duration::from_millis(wait) }
        });
        let held = self.pipeline.wake_at(self.now);
        let held = held.filter(|_| !self.transfer.is_active());
        wake.into_iter().chain(held).min()
    }

    fn handle_done(&mut self, done: Done) -> Result<(), Fatal> {
        let written = match done {
            Done::Written(written) => written,
            Done::Failed(error) => return Err(error.into()),
        };
        let duration = self.disk.written(&written);
        if written.has_writes() {
            self.shared.group_commit.record_sync(duration);
        }
        if let Some(last) = written.persisted {
            self.replica.persisted(last);
        }
        if let Some((path, meta)) = written.installed {
            tracing::info!(snapshot = %meta.last, "installed snapshot");
            self.snapshots.note_installed(&path);
            self.shared.metrics.snapshots_installed.add(1);
            self.disk.set_snapshot(meta.last.index);
            self.compact_log();
            self.transport.set_snapshot(path, meta);
        }
        self.send_after_sync(written.promises);
        Ok(())
    }

    fn handle_tick(&mut self) {
        if let Some(output) = self.shared.host.recording.get() {
            self.recorder.get_or_insert_with(|| Box::new(Recorder::new(output.clone()))).tick();
        }
        let request_timeout = self.shared.request_timeout();
        let (pipeline, mut context) = self.pipeline();
        pipeline.tick(request_timeout, &mut context);
        let is_hung = self.disk.is_hung();
        let facts = self.local_facts();
        self.replica.set_local_facts(facts);
        self.replica.tick(is_hung);
        self.monitor.tick(&mut self.replica, self.now);
        self.transfer.start_if_outranked(&mut self.replica, self.now);
        self.shared.founding.publish(self.replica.outlook(), self.replica.raft());
        self.removal.tick(&mut self.replica, &self.shared, self.now);
        self.cluster.set_suspended(self.replica.split_guard().is_suspended());
        self.named_peers.tick(self.replica.split_guard(), self.cluster.identity(), &self.shared);
        self.scripts.supervise(&mut self.replica);
        self.heap.tick(&mut self.replica, self.now);
        self.archiver.iter().for_each(|archiver| archiver.tick(&mut self.replica));
        let raft = self.replica.raft();
        self.monitor.log_lost_peers(raft, &self.cluster.current().members);
        self.workers.purge_if_due(self.now);
        self.transport.set_log_bytes(raft.total_log_bytes());
        self.transport.set_has_replicating_quorum(raft.has_replicating_quorum());
        self.schedule_snapshot();
        self.compact_log();
    }

    /// Takes a snapshot if one is due.
    fn schedule_snapshot(&mut self) {
        let (raft, data_bytes) = (self.replica.raft(), self.replica.keyspace().used_memory());
        self.snapshots.observe_data(data_bytes);
        self.snapshots.set_feature_level(self.replica.keyspace().cluster().level);
        self.snapshots.observe_space(Space {
            free_bytes: self.disk.free_bytes(),
            data_bytes,
            log_bytes: raft.bytes_above_snapshot(),
            stored_log_bytes: raft.stored_log_bytes(),
        });
        if self.snapshots.is_due(self.replica.bytes_since_snapshot(), raft.wants_snapshot()) {
            let newest = raft.snapshot();
            let (meta, view) = self.replica.snapshot();
            // An offloaded entry may still be holding back the applied index.
            if meta.last > newest {
                self.snapshots.take(meta, view, raft.bytes_above_snapshot());
                self.telemetry.begin_snapshot(self.now);
            } else {
                self.snapshots.skip();
            }
        }
    }

    /// Drops the segments that neither Raft nor the archive needs. A full disk retains none for
    /// followers.
    fn compact_log(&mut self) {
        let (active, silent) =
            if self.disk.is_full() { (0, 0) } else { self.snapshots.retention_bytes() };
        self.replica.set_log_retention(active, silent);
        let space_bytes = if self.disk.is_full() { 0 } else { self.snapshots.log_space_bytes() };
        let archived = self.archiver.as_ref().map(|it| it.log_floor(&self.replica, space_bytes));
        let floor = self.replica.raft().log_floor();
        self.disk.compact(archived.map_or(floor, |archived| archived.min(floor)));
    }

    fn handle_taken(&mut self, taken: Taken) {
        self.telemetry.end_snapshot(taken.is_ok(), self.now);
        self.snapshots.note(&taken);
        if let Ok((path, meta, _)) = taken {
            // The retention depends on the size of this snapshot.
            self.compact_log();
            self.replica.compact(meta.last);
            self.disk.set_snapshot(meta.last.index);
            self.compact_log();
            self.transport.set_snapshot(path, meta);
        }
    }

    fn handle_inbound(&mut self, inbound: Inbound) -> Result<(), Fatal> {
        match inbound {
            Inbound::Message(envelope) => {
                self.record(|recorder, _| recorder.record_received(&envelope));
                self.cluster.heard_from(envelope.from);
                let appends = matches!(envelope.message, raft::Message::AppendEntries { .. });
                if !appends || self.accepts_entries() {
                    let rejected = self.replica.step(envelope);
                    self.monitor.log_rejected_entry(rejected);
                }
            }
            Inbound::Silent { from, term, members } => {
                self.cluster.handle_silent(self.replica.raft(), from, term, members);
            }
            Inbound::Snapshot(snapshot) => {
                // Only one snapshot can be installed per step, so flush earlier output first.
                self.advance(None)?;
                self.record(|recorder, _| recorder.record_received(&snapshot.envelope));
                self.replica.install(snapshot.envelope, snapshot.keyspace);
                self.advance(Some(snapshot.file))?;
            }
            Inbound::Receiving { from, term } => self.replica.report_receiving(from, term),
            Inbound::StreamEnded(peer) => {
                self.cluster.handle_stream_ended(self.replica.raft(), peer);
                self.replica.report_stream_ended(peer);
            }
            Inbound::Unreachable(peer) => self.replica.report_unreachable(peer),
            Inbound::SnapshotSent { to, delivered } => {
                self.shared.metrics.snapshots_sent.add(delivered.into());
                self.replica.report_snapshot(to, delivered);
            }
            Inbound::Foreign { peer, cluster } => {
                self.cluster.handle_foreign(
                    peer,
                    cluster,
                    self.replica.roster().is_reconfigured,
                )?;
            }
        }
        Ok(())
    }

    /// Returns false while a follower must first take a snapshot or apply its entries. Only
    /// committed entries count, because it can get rid of those without hearing from the leader.
    fn accepts_entries(&self) -> bool {
        let raft = self.replica.raft();
        let is_backlogged =
            self.replica.is_log_memory_full() && self.replica.applied() < raft.committed();
        !is_backlogged && !self.snapshots.is_overdue(raft.bytes_since_snapshot())
    }

    fn handle_report(&mut self, event: ReportEvent) -> Result<(), Fatal> {
        match event {
            ReportEvent::Requested { caller, reply } => {
                if let Some(caller) = &caller {
                    self.note_caller(caller)?;
                }
                let mut answer = self.members.answer_poll(caller.as_deref(), &self.replica);
                answer.report.can_lead &= !self.transfer.is_stopping();
                let _ = reply.send(answer);
            }
            ReportEvent::Polled { peer, address, sent_us, result } => {
                self.replica.observe_peer(peer, named_peers::sighting(peer, &result));
                let polled = self.members.check_poll(peer, &address, result);
                self.replica.handle_polled(peer, sent_us, polled);
            }
        }
        Ok(())
    }

    /// Only a node with an empty log changes its incarnation, so the sync delays no request.
    fn note_caller(&mut self, caller: &Caller) -> Result<(), Fatal> {
        let before = self.replica.incarnation();
        self.members.note_caller(caller, &mut self.replica);
        match (caller.cluster, self.replica.incarnation()) {
            (Some(cluster), now) if now != before => {
                incarnation::store(&self.shared.data_dir, cluster, now).map_err(Fatal::Incarnation)
            }
            _ => Ok(()),
        }
    }

    fn handle_control(&mut self, control: Control) {
        match control {
            Control::TransferLeadership { done } => self.transfer.request_for_shutdown(done),
            Control::Freeze { reply } => drop(reply.send(backup::freeze(&self.replica))),
            Control::LoggedUsers { reply } => drop(reply.send(self.replica.logged_users())),
            Control::Inspect { reply } => drop(reply.send(self.inspect())),
            Control::ClusterStatus { reply } => {
                drop(reply.send(self.members.status(&self.replica)))
            }
            Control::Advertise(address) => self.members.set_own_grpc(address),
            Control::Hint(hint) => self.members.add_hint(hint.0, hint.1),
            Control::Status { digest, reply } => self.handle_status(digest, reply),
        }
    }

    fn inspect(&self) -> NodeState {
        let (node, members) = (self.status(), self.members.status(&self.replica));
        let totals = self.shared.metrics.totals();
        let mut state = console::state::collect(&self.replica, node, members, totals);
        let memory_bytes = self.shared.limits.node_memory_bytes();
        state.resources = Some(Resources::new(&self.shared.metrics, memory_bytes));
        state.isolated = self.shared.host.network.is_isolated();
        state
    }

    /// Collects what the replica needs for its readiness and alarms, and cannot know itself.
    fn local_facts(&self) -> LocalFacts {
        let (raft, cluster) = (self.replica.raft(), self.cluster.current());
        let lacks_address = |leader| cluster.member(leader).is_none_or(|it| it.http_url.is_empty());
        let certificate = self.shared.tls.as_ref().and_then(|tls| tls.current().expiry_alarm());
        let alarms = [self.shared.backup_schedule.alarm(), self.heap.alarm(), certificate];
        let archive = self.archiver.iter().flat_map(Archiver::alarms);
        LocalFacts {
            is_stopping: self.transfer.is_stopping(),
            is_locked: self.shared.access.is_locked(),
            lacks_leader_address: self.shared.routing == Routing::Redirect
                && raft.leader().is_some_and(lacks_address),
            forwarding_silence_ms: self.pipeline.leader_silence_ms(),
            alarms: alarms.into_iter().flatten().chain(archive).collect(),
            founding_hold: self.shared.founding.reason(),
        }
    }

    fn status(&self) -> NodeStatus {
        status::collect(&self.replica, &self.cluster, &self.snapshots, &self.shared)
    }

    fn handle_status(&self, with_digest: bool, reply: oneshot::Sender<NodeStatus>) {
        let mut node = self.status();
        if with_digest {
            let view = self.replica.view();
            self.workers.read(reply, oneshot::Sender::poll_closed, move |reply| {
                node.status.digest = Some(view.digest());
                let _ = reply.send(node);
            });
        } else {
            let _ = reply.send(node);
        }
    }

    /// Advances the replica and performs its output: messages, the log write, then replies.
    /// `received` is the file of a snapshot that was just offered to Raft.
    fn advance(&mut self, received: Option<Received>) -> Result<(), Fatal> {
        // Checked before any read runs, so that a client that enabled tracking and then read a key
        // misses no change to it.
        let is_watching = self.shared.observer.get().is_some_and(|observer| observer.is_watching());
        self.replica.want_changes(is_watching);
        self.replica.set_script_thread_idle(self.scripts.is_idle());

        // Start replication and the disk write first, so that they overlap with applying entries.
        let mut ready = self.replica.begin_iteration();
        self.members.sync(&mut self.replica, &mut self.cluster, &mut self.transport, &self.shared);
        self.record(Recorder::record_state);
        for envelope in std::mem::take(&mut ready.messages) {
            self.send(envelope);
        }
        let write = std::mem::take(&mut ready.write);
        self.monitor.log_replaced_entries(&write, self.replica.raft());
        self.telemetry.record_log(&write, self.replica.raft(), self.now);
        // Dropping a snapshot that Raft declined deletes its file.
        let received = received.filter(|_| write.snapshot.is_some());
        self.disk.set_committed(self.replica.raft().committed());
        let sendable = self.disk.write(write, received, std::mem::take(&mut ready.promises));

        let mut effects = self.replica.end_iteration(ready, clock::now_us);
        self.telemetry.record(&mut effects, self.replica.raft(), self.now);
        self.monitor.handle(&mut effects);
        // Connections on I/O threads act at once, so all state is published before the replies.
        self.users.publish(&self.replica, &self.shared);
        let observer = self.shared.observer.get();
        if let Some(observer) = observer.filter(|_| is_watching && !effects.changes.is_empty()) {
            observer.changed(&effects.changes);
        }
        let (recorder, revision) = self.replica.feed();
        self.shared.watchers.publish(recorder, revision);
        let messages = std::mem::take(&mut effects.published);
        if let Some(observer) = observer.filter(|_| !messages.list.is_empty() || messages.has_gap) {
            observer.published(messages);
        }
        self.shared.set_feature_level(self.replica.keyspace().cluster().level);
        self.send_after_sync(sendable);
        self.cluster.publish_if_changed(self.replica.raft(), &self.disk);
        let is_listening = is_watching
            || self.shared.subscriptions.is_listening()
            || self.shared.watchers.count() > 0;
        let (pipeline, mut context) = self.pipeline();
        pipeline.complete(&mut effects, is_listening, &mut context);
        if let Some(work) = effects.offloaded_entry {
            self.workers.apply(work);
        }
        effects.log_reads.into_iter().for_each(|read| self.log_reads.start(read));
        if !effects.garbage.is_empty() {
            self.workers.free(effects.garbage, self.now);
        }
        if let Some(job) = effects.script_job {
            self.scripts.start_job(job).map_err(Fatal::ScriptThread)?;
        }
        Ok(())
    }

    /// Sends messages whose writes are now durable. One addressed to this node is its own vote.
    fn send_after_sync(&mut self, messages: Vec<raft::Envelope>) {
        let node = self.cluster.current().node;
        for envelope in messages {
            if envelope.to == node {
                self.replica.step(envelope);
            } else {
                self.send(envelope);
            }
        }
    }

    fn send(&mut self, envelope: raft::Envelope) {
        self.record(|recorder, _| recorder.record_sent(&envelope));
        self.transport.send(envelope);
    }

    /// Does nothing outside `raftkv dev`.
    fn record(&mut self, record: impl FnOnce(&mut Recorder, &raft::Raft)) {
        if let Some(recorder) = self.recorder.as_deref_mut() {
            record(recorder, self.replica.raft());
        }
    }
}

/// Takes up to `limit` queued items without waiting.
fn drain<T>(source: &mut mpsc::Receiver<T>, limit: usize) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| source.try_recv().ok()).take(limit)
}
