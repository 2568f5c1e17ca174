//! The event loop: feeds events to the replica and performs the I/O that it asks for.
//!
//! One iteration does the following, in order:
//!
//! 1. Wait for an event in the [`Inbox`]. Other tasks run at least once between iterations.
//! 2. Handle finished background work and disk writes, the elapsed ticks, and messages from peers.
//! 3. Pass client requests through the [`RequestPipeline`] to the replica, or to the leader.
//! 4. Advance the replica: send messages, queue the log write, apply committed entries and reply.
//!
//! Everything in an iteration shares one log write, one fsync, one message per peer and one
//! ReadIndex round. All decisions about consistency are the replica's.

mod audit_log;
mod availability;
mod catch_up;
mod cluster;
mod durability;
mod election_log;
mod fatal;
mod heap;
mod inbox;
mod jobs;
mod load;
mod members;
mod monitor;
mod named_peers;
mod panics;
mod peers;
mod pipeline;
mod promotion;
mod publisher;
mod recorder;
mod removal;
mod scripts;
mod status;
mod telemetry;
mod transfer;
mod workers;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_frontends::backend::NodeStatus;
use raftkv_frontends::console::{NodeState, Resources};
use raftkv_raft as raft;
use raftkv_replica::event_loop::Ticker;
use raftkv_replica::{Effects, Input, LocalFacts, Replica};
use raftkv_storage::keyspace::pubsub::Audience;
use raftkv_storage::snapshot::Received;
use raftkv_storage::types::NodeId;
use raftkv_storage::wal::Reader;
use raftkv_transport::{Inbound, forward};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::backup::archive::Archiver;
use crate::disk::Done;
use crate::disk::snapshots::Taken;
use crate::peers::reports::ReportEvent;
use crate::process::clock;
use crate::process::cpu_probe::CpuProbe;
use crate::requests::control::Control;
use crate::shared::NodeShared;
use crate::{backup, console};
pub(crate) use cluster::ClusterView;
pub(crate) use durability::Durability;
use fatal::Fatal;
use heap::Heap;
use inbox::{EventSource, Inbox};
use jobs::Jobs;
use load::Load;
pub(crate) use members::Members;
use monitor::Monitor;
pub(crate) use named_peers::NamedPeers;
use panics::PanicLog;
pub(crate) use peers::Peers;
use pipeline::PipelineContext;
pub(crate) use pipeline::RequestPipeline;
use publisher::Publisher;
use recorder::Recorder;
use telemetry::Telemetry;
use transfer::LeadershipTransfer;

/// A leader does not hand over for slowness while a script has run for this long.
const LONG_SCRIPT: Duration = Duration::from_millis(250);

/// Where the loop's events come from.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) controls: mpsc::Receiver<Control>,
    pub(crate) inbound: mpsc::Receiver<Inbound>,
    pub(crate) forwarded: mpsc::Receiver<(NodeId, forward::Event)>,
    pub(crate) reports: mpsc::Receiver<ReportEvent>,
    pub(crate) done: mpsc::UnboundedReceiver<Done>,
    pub(crate) taken: mpsc::UnboundedReceiver<Taken>,
}

/// The events of one iteration. They are collected before the clocks are read, so that ticks which
/// elapsed before a heartbeat arrived do not shorten the lease that it grants.
#[derive(Default)]
struct Events {
    local: Vec<LoopEvent>,
    inbound: Vec<Inbound>,
    forwarded: Vec<(NodeId, forward::Event)>,
    controls: Vec<Control>,
}

enum LoopEvent {
    /// `None` if the disk thread has ended.
    Done(Option<Done>),
    Taken(Taken),
    Report(ReportEvent),
    Job(Input),
    /// A job of the router has ended.
    Routed,
}

/// The event loop and the parts that it coordinates.
#[derive(Debug)]
pub(crate) struct Driver {
    replica: Replica,
    pipeline: RequestPipeline,
    durability: Durability,
    peers: Peers,
    jobs: Jobs,
    publisher: Publisher,
    heap: Heap,
    load: Load,
    transfer: LeadershipTransfer,
    monitor: Monitor,
    panics: PanicLog,
    telemetry: Telemetry,
    ticker: Ticker<Instant>,
    /// The last iteration's effects, kept to reuse their allocations.
    effects: Option<Box<Effects>>,
    shared: Arc<NodeShared>,
    /// The start of the current iteration, and the wall and monotonic clocks at that time.
    now: Instant,
    wall_ms: u64,
    now_us: u64,
}

impl Driver {
    pub(crate) fn new(
        mut replica: Replica,
        durability: Durability,
        log: Reader,
        peers: Peers,
        pipeline: RequestPipeline,
        cpu_probe: CpuProbe,
        shared: Arc<NodeShared>,
    ) -> Self {
        let now = Instant::now();
        Self {
            publisher: Publisher::new(&mut replica, &shared),
            jobs: Jobs::new(log, durability.snapshots.dir().clone(), &shared, &mut replica),
            heap: Heap::new(Arc::clone(&shared), now),
            load: Load::new(cpu_probe),
            telemetry: Telemetry::new(Arc::clone(&shared.metrics)),
            pipeline,
            transfer: LeadershipTransfer::default(),
            monitor: Monitor::new(replica.raft(), now),
            panics: PanicLog::default(),
            ticker: Ticker::new(now),
            effects: None,
            replica,
            durability,
            peers,
            shared,
            now,
            wall_ms: 0,
            now_us: 0,
        }
    }

    /// Publishes the members and their addresses, before the first iteration.
    pub(crate) fn publish_peers(&mut self) {
        self.peers.follow_timeline(&self.replica);
        self.peers.sync(&mut self.replica);
    }

    /// Tells the frontends that recovery has finished and requests are accepted.
    pub(crate) fn set_loaded(&self) {
        self.peers.cluster.set_loaded();
    }

    pub(crate) fn archiver(&self) -> Option<Archiver> {
        self.durability.archiver.clone()
    }

    /// Blocks until the disk thread exits. Returns whether all queued writes are durable.
    pub(crate) fn close_disk(&mut self) -> bool {
        self.durability.disk.close()
    }

    /// Drops all components but the replica, which takes long to free.
    pub(crate) fn into_replica(self) -> Replica {
        self.replica
    }

    /// Runs until `stop` is signalled or a fatal error occurs. It yields between iterations, so it
    /// does not need Tokio's cooperative budget.
    pub(crate) async fn run(
        &mut self,
        mut sources: Sources,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<(), Fatal> {
        let (mut inbox, mut events) = (Inbox::new(self.now), Events::default());
        let mut has_yielded = false;
        // The rest of the start-up was not a pause.
        self.ticker = Ticker::new(Instant::now());
        loop {
            let (deadline, now) = self.prepare_wait(&mut inbox);
            has_yielded |= inbox.wait(deadline, now).await;
            if inbox
                .take(EventSource::Stop)
                .is_some_and(|mut cx| Pin::new(&mut stop).poll(&mut cx).is_ready())
            {
                let (pipeline, mut context) = self.pipeline();
                pipeline.stop(&mut context);
                return Ok(());
            }
            let has_events = self.collect(&mut inbox, &mut sources, &mut events);
            let (mut now, is_holding) = (Instant::now(), self.transfer.is_active());
            if !has_events && now < deadline && (is_holding || !self.shared.queue.is_due(now)) {
                continue;
            }
            // Yield, at the cost of an `epoll_wait`, only if the wait did not, or after a pause of
            // the process: the sockets must then be read before any timeout fires.
            let pause = self.ticker.pause(now);
            if !std::mem::take(&mut has_yielded) || pause.is_some() {
                tokio::task::yield_now().await;
                inbox.refresh();
                self.collect(&mut inbox, &mut sources, &mut events);
                now = Instant::now();
            }
            (self.now, self.wall_ms, self.now_us) = (now, clock::wall_ms(), clock::now_us());
            self.replica.handle(Input::Clocks(self.wall_ms, self.now_us));
            self.iterate(&mut events, pause)?;
            if (is_holding || !events.controls.is_empty()) && !self.transfer.is_active() {
                inbox.mark(EventSource::Controls);
            }
        }
    }

    /// Registers wakers for the next wait. Returns its deadline and the current time.
    fn prepare_wait(&mut self, inbox: &mut Inbox) -> (Instant, Instant) {
        let mut deadline = self.ticker.wake_at();
        if let Some(at_ms) = self.replica.wake_at_ms() {
            let wait = Duration::from_millis(at_ms.saturating_sub(self.wall_ms));
            deadline = self.now.checked_add(wait).map_or(deadline, |at| at.min(deadline));
        }
        let held = self.pipeline.wake_at(self.now).filter(|_| !self.transfer.is_active());
        if let Some(cx) = &mut inbox.take(EventSource::GroupCommit)
            && self.shared.queue.changed(cx).is_ready()
        {
            inbox.mark(EventSource::GroupCommit);
        }
        // A leader's own sync commits nothing before a follower has answered. While the node is
        // busy, the next tick is the latest time at which the loop learns of the sync.
        inbox.is_disk_muted = self.ticker.is_busy() && self.replica.raft().awaits_followers();
        if self.jobs.needs_poll {
            inbox.mark(EventSource::Jobs);
        }
        // Reread the clock: a batch may be due already, and a timer would add up to 1 ms.
        held.map_or((deadline, self.now), |at| (at.min(deadline), Instant::now()))
    }

    /// Takes the events of the ready sources. Returns whether there are any.
    fn collect(&mut self, inbox: &mut Inbox, sources: &mut Sources, events: &mut Events) -> bool {
        let Events { local, inbound, forwarded, controls } = events;
        let Sources { done, taken, reports, .. } = sources;
        let push = |it| local.push(LoopEvent::Taken(it));
        inbox.drain(EventSource::Snapshots, |cx| taken.poll_recv(cx), push);
        let push = |it| local.push(LoopEvent::Job(it));
        inbox.drain(EventSource::Jobs, |cx| self.jobs.poll(cx), push);
        let push = |it| local.push(LoopEvent::Done(it));
        inbox.drain(EventSource::Disk, |cx| done.poll_recv(cx).map(Some), push);
        inbox.drain(
            EventSource::Router,
            |cx| self.pipeline.poll_jobs(cx, &self.replica),
            |()| local.push(LoopEvent::Routed),
        );
        if self.transfer.is_active() {
            inbox.take(EventSource::Controls);
        }
        let push = |it| controls.push(it);
        inbox.drain(EventSource::Controls, |cx| sources.controls.poll_recv(cx), push);
        let has_controls = !controls.is_empty() && !self.transfer.is_active();
        if !local.is_empty() || has_controls || inbox.is_ready(EventSource::GroupCommit) {
            self.ticker.note_work();
        }
        let push = |it| local.push(LoopEvent::Report(it));
        inbox.drain(EventSource::Reports, |cx| reports.poll_recv(cx), push);
        let push = |it| inbound.push(it);
        inbox.drain(EventSource::Inbound, |cx| sources.inbound.poll_recv(cx), push);
        let push = |it| forwarded.push(it);
        inbox.drain(EventSource::Forwarded, |cx| sources.forwarded.poll_recv(cx), push);
        has_controls || !(local.is_empty() && inbound.is_empty() && forwarded.is_empty())
    }

    fn iterate(&mut self, events: &mut Events, pause: Option<Duration>) -> Result<(), Fatal> {
        let was_steady = self.ticker.is_steady();
        if !events.local.is_empty() {
            events.local.drain(..).try_for_each(|event| self.handle_event(event))?;
        }
        // Ticks follow the disk's results, or a process that was paused would think its disk hung.
        let did_housekeeping = self.handle_ticks();
        if let Some(pause) = pause {
            let (pipeline, mut context) = self.pipeline();
            pipeline.note_pause(pause, &mut context);
        }
        if !events.inbound.is_empty() {
            events.inbound.drain(..).try_for_each(|inbound| self.handle_inbound(inbound))?;
        }
        if !events.forwarded.is_empty() {
            for event in events.forwarded.drain(..) {
                self.pipeline.handle_forwarded(event, &mut self.replica);
            }
        }
        self.transfer.follow(self.replica.raft(), self.now);
        if !self.transfer.is_active() {
            let (pipeline, mut context) = self.pipeline();
            pipeline.submit(&mut context);
            if !events.controls.is_empty() {
                events.controls.drain(..).for_each(|control| self.handle_control(control));
            }
        }
        self.transfer.start_if_requested(&mut self.replica);
        self.advance(None)?;
        if did_housekeeping {
            // Updates the members' liveness. It follows `advance`, which logs why a role changed.
            self.peers.cluster.publish(self.replica.raft());
        }
        if self.transfer.has_ended(self.replica.raft()) {
            self.transfer.finish();
        }
        self.transfer.follow(self.replica.raft(), self.now);
        if self.transfer.is_stopping() {
            self.ticker.unsettle(self.now);
        }
        if self.pipeline.needs_ticks() {
            self.ticker.note_work();
        }
        self.ticker.end_iteration(&mut self.replica, self.now);
        if self.ticker.is_steady() != was_steady {
            self.shared.is_steady.send_replace(!was_steady);
        }
        Ok(())
    }

    fn pipeline(&mut self) -> (&mut RequestPipeline, PipelineContext<'_>) {
        let (now, now_us) = (self.now, self.now_us);
        let Self { pipeline, replica, durability, jobs, .. } = self;
        let (Durability { disk, snapshots, .. }, workers) = (durability, &jobs.workers);
        (pipeline, PipelineContext { replica, disk, snapshots, workers, now, now_us })
    }

    fn handle_event(&mut self, event: LoopEvent) -> Result<(), Fatal> {
        let Self { replica, durability, peers, .. } = self;
        match event {
            LoopEvent::Done(None) => return Err(Fatal::DiskThread),
            LoopEvent::Done(Some(done)) => {
                let messages = durability.handle_done(done, replica, &peers.transport)?;
                peers.send_after_sync(messages, replica);
            }
            LoopEvent::Taken(taken) => durability.handle_taken(taken, replica, &peers.transport),
            LoopEvent::Report(report) => {
                peers.handle_report(report, self.transfer.is_stopping(), replica)?;
                if !replica.has_healthy_peers() {
                    self.ticker.unsettle(self.now);
                }
            }
            LoopEvent::Job(result) => replica.handle(result),
            LoopEvent::Routed => {}
        }
        Ok(())
    }

    /// Handles the elapsed ticks. Returns whether they included housekeeping.
    fn handle_ticks(&mut self) -> bool {
        let ticks @ 1.. = self.ticker.take_ticks(self.now) else { return false };
        let is_hung = self.durability.disk.is_hung();
        let needs_housekeeping = self.ticker.take_housekeeping(self.now) || is_hung;
        let request_timeout = self.shared.request_timeout();
        for tick in 1..=ticks {
            self.peers.record(Recorder::tick);
            let (pipeline, mut context) = self.pipeline();
            pipeline.tick(request_timeout, &mut context);
            if needs_housekeeping && tick == ticks {
                self.run_housekeeping(is_hung);
            } else {
                self.replica.handle(Input::SteadyTick);
            }
        }
        self.jobs.scripts.supervise(&mut self.replica);
        self.durability.tick(&mut self.replica);
        self.heap.tick(&mut self.replica, self.ticker.is_busy(), self.now);
        if self.heap.is_defragmenting() {
            self.ticker.note_work();
        }
        needs_housekeeping
    }

    fn run_housekeeping(&mut self, is_hung: bool) {
        self.panics.tick(self.now);
        self.replica.handle(Input::LocalFacts(self.local_facts()));
        self.load.tick(&mut self.replica, &self.shared.metrics, self.now);
        self.replica.handle(Input::Tick(is_hung));
        self.monitor.tick(&self.replica, self.now);
        self.transfer.start_if_outranked(&mut self.replica, self.now);
        self.peers.run_housekeeping(&mut self.replica, self.monitor.not_ready(), self.now);
        self.monitor.log_lost_peers(self.replica.raft(), &self.peers.cluster.current().members);
        self.peers.transport.set_memory_short(self.heap.may_be_short());
        self.peers.transport.set_log_retention(self.durability.retention_bytes().0);
        self.jobs.workers.purge_if_due(self.now);
        self.jobs.catch_up.forget_idle(self.now);
        if !self.monitor.is_healthy() || !self.replica.has_healthy_peers() {
            self.ticker.unsettle(self.now);
        }
    }

    fn handle_inbound(&mut self, inbound: Inbound) -> Result<(), Fatal> {
        if !matches!(inbound, Inbound::Message(_) | Inbound::Silent { .. }) {
            self.ticker.unsettle(self.now);
        }
        match inbound {
            Inbound::Message(envelope) => {
                self.peers.record(|recorder| recorder.record_received(&envelope));
                self.peers.cluster.heard_from(envelope.from);
                let appends = matches!(envelope.message, raft::Message::AppendEntries { .. });
                if !appends || self.durability.accepts_entries(&self.replica) {
                    self.replica.handle(Input::Message(envelope));
                }
            }
            Inbound::Silent { from, term, members } => {
                self.peers.cluster.handle_silent(self.replica.raft(), from, term, members);
            }
            Inbound::Snapshot(snapshot) => {
                // Only one snapshot can be installed per step, so flush earlier output first.
                self.advance(None)?;
                self.peers.record(|recorder| recorder.record_received(&snapshot.envelope));
                self.replica.handle(Input::SnapshotReceived(
                    snapshot.envelope,
                    Box::new(snapshot.keyspace),
                ));
                self.advance(Some(snapshot.file))?;
            }
            Inbound::Receiving { from, term } => self.replica.handle(Input::Receiving(from, term)),
            Inbound::StreamEnded(peer) => {
                self.peers.cluster.handle_stream_ended(self.replica.raft(), peer);
                self.replica.handle(Input::StreamEnded(peer));
            }
            Inbound::Unreachable(peer) => self.replica.handle(Input::Unreachable(peer)),
            Inbound::SnapshotSent { to, delivered } => {
                self.shared.metrics.snapshots_sent.add(delivered.into());
                self.replica.handle(Input::SnapshotSent(to, delivered));
            }
            Inbound::Foreign { peer, cluster } => {
                let is_reconfigured = self.replica.roster().is_reconfigured;
                self.peers.cluster.handle_foreign(peer, cluster, is_reconfigured)?;
            }
        }
        Ok(())
    }

    fn handle_control(&mut self, control: Control) {
        // Refresh the facts, so that a status request sees the current alarms.
        if !matches!(control, Control::WatchFollowers { .. }) {
            self.replica.handle(Input::LocalFacts(self.local_facts()));
        }
        let Self { replica, pipeline, now, .. } = self;
        match control {
            Control::Administer { action, reply } => {
                replica.handle(Input::Administer(pipeline.register(reply, *now), action));
            }
            Control::ChangeMembers { request, reply } => {
                replica.handle(Input::ChangeMembers(pipeline.register(reply, *now), *request));
            }
            Control::WatchFollowers { reply } => pipeline.watch_followers(reply, replica),
            Control::TransferLeadership { done } => self.transfer.request_for_shutdown(done),
            Control::Freeze { reply } => drop(reply.send(backup::freeze(&self.replica))),
            Control::ProfileSlice { cursor, reply } => {
                drop(reply.send(self.replica.keyspace().profile_slice(&cursor)))
            }
            Control::LoggedUsers { reply } => drop(reply.send(self.replica.logged_users())),
            Control::Inspect { reply } => drop(reply.send(self.inspect())),
            Control::ClusterStatus { reply } => {
                drop(reply.send(self.peers.members.status(&self.replica)))
            }
            Control::SiteState { reply } => {
                drop(reply.send(promotion::state(&self.replica, &self.peers.members)))
            }
            Control::Advertise(address) => self.peers.members.set_own_grpc(address),
            Control::Hint(hint) => self.peers.members.add_hint(hint.0, hint.1),
            Control::Status { digest, reply } => self.handle_status(digest, reply),
        }
    }

    fn inspect(&self) -> NodeState {
        let (node, members) = (self.status(), self.peers.members.status(&self.replica));
        let totals = self.shared.metrics.totals();
        let mut state = console::state::collect(&self.replica, node, members, totals);
        let memory_bytes = self.shared.limits.node_memory_bytes();
        state.resources = Some(Resources::new(&self.shared.metrics, memory_bytes));
        state.proxies = self.shared.proxies.list();
        state.proxy_count = state.proxies.len();
        state.proxies.truncate(NodeState::PROXIES_MAX);
        state.isolated = self.shared.host.network.is_isolated();
        state
    }

    /// Collects what the replica needs for its readiness and alarms, and cannot know itself.
    fn local_facts(&self) -> LocalFacts {
        let (raft, cluster) = (self.replica.raft(), self.peers.cluster.current());
        let lacks_address = |leader| cluster.member(leader).is_none_or(|it| it.http_url.is_empty());
        let certificate = self.shared.tls.as_ref().and_then(|tls| tls.current().expiry_alarm());
        let alarms = [self.shared.backup_schedule.alarm(), self.heap.alarm(), certificate];
        let alarms =
            alarms.into_iter().chain([self.jobs.scripts.alarm(), self.panics.alarm(self.now)]);
        let archive = self.durability.archiver.iter().flat_map(Archiver::alarms);
        let shards = self.shared.shard_alarms.borrow().clone();
        let mut facts = LocalFacts {
            is_stopping: self.transfer.is_stopping(),
            is_locked: self.shared.access.is_locked(),
            lacks_leader_address: self.shared.routing == Routing::Redirect
                && raft.leader().is_some_and(lacks_address),
            forwarding_silence_ms: self.pipeline.leader_silence_ms(),
            ..LocalFacts::default()
        };
        let script = self.shared.script_monitor.running();
        facts.has_bulk_work = self.durability.is_taking_snapshot()
            || self.shared.backup_streams.is_active()
            || self.shared.backup_schedule.flushes.is_writing()
            || script.is_some_and(|script| script.started.elapsed() >= LONG_SCRIPT);
        facts.alarms = alarms.flatten().chain(archive).chain(shards).collect();
        facts.shard_hold = self.shared.shards.as_ref().and_then(|shards| shards.not_ready());
        facts.founding_hold = self.shared.founding.hold.borrow().clone();
        facts.is_forced = *self.shared.founding.is_forced.borrow();
        facts
    }

    fn status(&self) -> NodeStatus {
        let Self { replica, peers, durability, shared, .. } = self;
        status::collect(replica, &peers.cluster, &durability.snapshots, shared)
    }

    fn handle_status(&self, with_digest: bool, reply: oneshot::Sender<NodeStatus>) {
        let mut node = self.status();
        if with_digest && self.replica.has_data() {
            let view = self.replica.view();
            self.jobs.workers.read(reply, oneshot::Sender::poll_closed, move |reply, _slot| {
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
        self.replica.set_script_thread_idle(self.jobs.scripts.is_idle());

        // Start replication and the disk write first, so that they overlap with applying entries.
        let mut ready = self.replica.begin_iteration();
        if self.peers.sync(&mut self.replica) {
            self.ticker.unsettle(self.now);
        }
        self.peers.record(|recorder| recorder.record_state(self.replica.raft()));
        if !ready.messages.is_empty() {
            ready.messages.drain(..).for_each(|envelope| self.peers.send(envelope));
        }
        self.monitor.log_replaced_entries(&ready.write, self.replica.raft());
        self.telemetry.record_log(&ready.write, self.replica.raft(), self.now);
        let disk = &mut self.durability.disk;
        // A start-up must not apply an entry on its own authority that no leader has applied.
        disk.set_committed(self.replica.applied());
        if !ready.write.is_empty() || !ready.promises.is_empty() {
            // Dropping a snapshot that Raft declined deletes its file.
            let received = received.filter(|_| ready.write.snapshot.is_some());
            let write = std::mem::take(&mut ready.write);
            // `write` keeps the messages that must wait for the sync, and returns the others.
            ready.promises = disk.write(write, received, std::mem::take(&mut ready.promises));
        }
        let mut effects = self.effects.take().unwrap_or_default();
        self.replica.end_iteration(&mut ready, clock::now_us, &mut effects);
        self.telemetry.record(&mut effects, self.replica.raft(), self.now);
        self.shared.backup_schedule.note_effects(&mut effects, &self.replica);
        self.monitor.handle(&effects);
        self.publisher.follow_shard(&self.replica, &self.shared)?;
        self.publisher.publish(&mut effects, is_watching, &mut self.replica, &self.shared);
        if !ready.promises.is_empty() {
            self.peers.send_after_sync(std::mem::take(&mut ready.promises), &mut self.replica);
        }
        self.peers.start_transfers(&self.replica);
        if self.peers.cluster.publish_if_changed(self.replica.raft(), &self.durability.disk) {
            // Clients fetch the slot map as soon as the leader changes.
            self.peers.publish_unfit(&self.replica, self.monitor.not_ready(), self.now);
        }
        let is_listening = is_watching
            || self.shared.subscriptions.is_listening()
            || self.shared.watchers.count() > 0;
        self.transfer.hold_refusals(&mut effects.outcomes, self.replica.raft(), self.now);
        let (pipeline, mut context) = self.pipeline();
        pipeline.complete(&mut effects, is_listening, &mut context);
        self.jobs.start(self.effects.insert(effects), self.replica.raft(), self.now)
    }
}
