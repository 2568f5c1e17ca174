//! The event loop: feeds events to the replica and performs the I/O that it asks for.
//!
//! One iteration (a *turn* in the replica's API) does the following, in order:
//!
//! 1. Wait for an event, then yield once so that other tasks can queue theirs.
//! 2. Handle finished background work and disk writes, the tick, and messages from peers.
//! 3. Pass client requests through [`GroupCommit`] and [`Admission`] to the replica.
//! 4. Advance the replica: send messages, queue the log write, apply committed entries and reply.
//!
//! Everything in an iteration shares one log write, one fsync, one message per peer and one
//! ReadIndex round. All decisions about consistency are the replica's.

mod admission;
mod blocked;
mod cluster;
mod fatal;
mod followers;
mod monitor;
mod pending;
mod scripts;
mod status;
mod timer;
mod transfer;
mod workers;

use std::mem::ManuallyDrop;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::{Error, Status};
use raftkv_storage::snapshot::Received;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinError;
use tokio::time::{Instant, MissedTickBehavior};

use super::clock;
use super::disk::{Disk, Done};
use super::group_commit::{Client, GroupCommit};
use super::reports::ReportEvent;
use super::request::Request;
use super::shared::Shared;
use super::snapshots::{Snapshots, Taken};
use crate::raft;
use crate::replica::{self, Replica};
use crate::transport::{Inbound, Transport};
use admission::{Admission, Capacity, check_blocking_write};
use blocked::BlockedClient;
pub(super) use cluster::ClusterView;
use fatal::Fatal;
use followers::FollowerProgress;
pub(super) use monitor::Monitor;
use pending::{PendingRequests, Submission};
use scripts::ScriptThread;
use timer::Timer;
use transfer::LeadershipTransfer;
use workers::Workers;

/// The unit of Raft's timeouts.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// The maximum of events taken from one channel at once. It keeps an iteration short enough for
/// heartbeats under any load.
const EVENTS_MAX: usize = 1024;
/// The maximum of postponed writes retried per iteration: more than can arrive in one, so that the
/// queue drains.
const RETRIES_MAX: usize = 4 * EVENTS_MAX;

/// Where the loop's events come from.
#[derive(Debug)]
pub(super) struct Sources {
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) inbound: mpsc::Receiver<Inbound>,
    pub(super) reports: mpsc::Receiver<ReportEvent>,
    pub(super) done: mpsc::UnboundedReceiver<Done>,
    pub(super) taken: mpsc::UnboundedReceiver<Taken>,
}

/// The event loop and the components that it coordinates.
#[derive(Debug)]
pub(super) struct Driver {
    /// Never dropped: the OS reclaims the memory at exit. Freeing it key by key would keep the
    /// connections open, and the next leader waiting on a node that no longer responds.
    replica: ManuallyDrop<Replica>,
    disk: Disk,
    transport: Transport,
    snapshots: Snapshots,
    workers: Workers,
    scripts: ScriptThread,

    // A client request passes through these three in order.
    group_commit: GroupCommit,
    admission: Admission,
    pending: PendingRequests,

    cluster: ClusterView,
    followers: FollowerProgress,
    shared: Arc<Shared>,
    transfer: LeadershipTransfer,
    monitor: Monitor,
    /// The start of the current iteration.
    now: Instant,
}

enum Event {
    Stop,
    Done(Done),
    Tick,
    Inbound,
    Requests,
    Taken(Taken),
    Report(ReportEvent),
    Applied(Result<replica::Done, JoinError>),
    ScriptsDone(replica::ScriptsDone),
    Wake,
}

impl Driver {
    pub(super) fn new(
        mut replica: Replica,
        disk: Disk,
        transport: Transport,
        snapshots: Snapshots,
        cluster: ClusterView,
        shared: Arc<Shared>,
        monitor: Monitor,
    ) -> Self {
        let now = Instant::now();
        replica.set_audience(shared.subscriptions.clone());
        shared.set_feature_level(replica.keyspace().cluster().level);
        Self {
            scripts: ScriptThread::new(Arc::clone(&shared), &mut replica),
            replica: ManuallyDrop::new(replica),
            disk,
            transport,
            snapshots,
            workers: Workers::new(),
            group_commit: GroupCommit::new(now),
            admission: Admission::new(now),
            pending: PendingRequests::default(),
            cluster,
            followers: FollowerProgress::new(),
            shared,
            transfer: LeadershipTransfer::default(),
            monitor,
            now,
        }
    }

    /// Tells the frontends that recovery has finished and requests are accepted.
    pub(super) fn set_loaded(&self) {
        self.cluster.set_loaded();
    }

    /// Blocks until the disk thread exits. Returns whether all queued writes are durable.
    pub(super) fn close_disk(&mut self) -> bool {
        self.disk.close()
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
        let mut requests = Vec::with_capacity(EVENTS_MAX);
        let mut batch = Vec::new();
        let mut timer = Timer::new();
        loop {
            let wake = self.wake_at();
            let event = tokio::select! {
                biased;
                _ = &mut stop => Event::Stop,
                // Rare events come first, or the busy channels could starve them.
                Some(taken) = sources.taken.recv() => Event::Taken(taken),
                Some(applied) = self.workers.next_applied() => Event::Applied(applied),
                _ = ticks.tick() => Event::Tick,
                Some(report) = sources.reports.recv() => Event::Report(report),
                Some(done) = self.scripts.next_done() => Event::ScriptsDone(done),
                done = sources.done.recv() => Event::Done(done.ok_or(Fatal::DiskThread)?),
                _ = sources.inbound.recv_many(&mut inbound, EVENTS_MAX) => Event::Inbound,
                _ = sources.requests.recv_many(&mut requests, EVENTS_MAX),
                    if !self.transfer.is_active() => Event::Requests,
                () = timer.wait_until(wake) => Event::Wake,
            };
            if matches!(event, Event::Requests) {
                self.now = Instant::now();
                if !self.enqueue(requests.drain(..)) {
                    continue;
                }
            }
            // Let ready tasks queue their events first, to share this iteration's fixed cost.
            tokio::task::yield_now().await;
            self.read_clocks();
            let is_tick = matches!(event, Event::Tick);
            match event {
                Event::Stop => {
                    self.admission.reject_all();
                    return Ok(());
                }
                Event::Done(done) => self.handle_done(done)?,
                Event::Taken(taken) => self.handle_taken(taken),
                Event::Report(report) => self.handle_report(report),
                Event::Applied(Ok(done)) => self.replica.finish(done),
                // A panic while applying is as fatal on a worker as it is here.
                Event::Applied(Err(error)) => std::panic::resume_unwind(error.into_panic()),
                Event::ScriptsDone(done) => self.replica.finish_scripts(done),
                Event::Tick | Event::Inbound | Event::Requests | Event::Wake => {}
            }
            // Events that arrived during the yield join this iteration.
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
            if !self.transfer.is_active() {
                self.submit_requests(&mut sources.requests, &mut batch);
            }
            self.transfer.start_if_requested(&mut self.replica);
            self.advance(None);
            self.scripts.start_job(&mut self.replica).map_err(Fatal::ScriptThread)?;
            if self.transfer.has_ended(self.replica.raft()) {
                // The shutdown task reads the new leader from the published view.
                self.cluster.publish(self.replica.raft());
                self.transfer.finish();
            }
        }
    }

    fn read_clocks(&mut self) {
        self.now = Instant::now();
        self.replica.set_clocks(clock::wall_ms(), clock::now_us());
    }

    /// Returns when the next iteration is due if no event arrives.
    fn wake_at(&self) -> Option<Instant> {
        let wake = self.replica.wake_at_ms().map(|at| {
            let wait = at.saturating_sub(clock::wall_ms());
            if wait == 0 { self.now } else { Instant::now() + Duration::from_millis(wait) }
        });
        let held = self.group_commit.wait_until(self.is_writing());
        let held = held.filter(|_| !self.transfer.is_active());
        wake.into_iter().chain(held).min()
    }

    fn handle_done(&mut self, done: Done) -> Result<(), Fatal> {
        let written = match done {
            Done::Written(written) => written,
            Done::Failed(error) => return Err(error.into()),
        };
        self.group_commit.record_sync(self.disk.written(&written));
        if let Some(last) = written.persisted {
            self.replica.persisted(last);
        }
        if let Some((path, meta)) = written.installed {
            tracing::info!(snapshot = %meta.last, "installed snapshot");
            self.snapshots.note_installed(&path);
            self.disk.compact(meta.last.index);
            self.transport.set_snapshot(path, meta);
        }
        self.send_after_sync(written.promises);
        Ok(())
    }

    fn handle_tick(&mut self) {
        self.admission.observe(self.capacity(), self.now);
        self.group_commit.tick(self.now);
        let (was_leader, is_hung) = (self.is_leader(), self.disk.is_hung());
        self.replica.tick(is_hung);
        if was_leader && is_hung && !self.is_leader() {
            tracing::error!("the disk hangs: a log write timed out; stepping down as leader");
        }
        self.monitor.tick(&mut self.replica, self.now);
        self.transfer.start_if_outranked(&mut self.replica, self.now);
        let raft = self.replica.raft();
        self.cluster.publish(raft);
        self.pending.expire(self.now, self.shared.request_timeout());
        self.scripts.kill_abandoned(&self.replica);
        self.monitor.log_lost_peers(raft, &self.cluster.current().members);
        self.workers.purge_if_due(self.now);
        self.transport.set_log_bytes(raft.log_bytes_ever());
        self.transport.set_majority_at_hand(raft.has_majority_at_hand());
        if self.snapshots.is_due(self.replica.bytes_since_snapshot(), raft.wants_snapshot()) {
            let newest = raft.snapshot();
            let (meta, view) = self.replica.snapshot();
            // An offloaded entry may still be holding back the applied index.
            if meta.last > newest {
                self.snapshots.take(meta, view, raft.bytes_above_snapshot());
            }
        }
    }

    fn is_leader(&self) -> bool {
        self.replica.raft().role() == raft::Role::Leader
    }

    /// Returns whether this node is the leader and has unapplied entries or a running script.
    fn is_writing(&self) -> bool {
        let has_unapplied = self.replica.applied() < self.replica.raft().last().index;
        self.is_leader() && has_unapplied || self.replica.is_running_scripts()
    }

    fn capacity(&self) -> Capacity {
        Capacity::of(self.replica.raft(), &self.disk, &self.snapshots)
    }

    fn handle_taken(&mut self, taken: Taken) {
        self.snapshots.note(&taken);
        if let Ok((path, meta, _)) = taken {
            self.replica.compact(meta.last);
            self.disk.compact(meta.last.index);
            self.transport.set_snapshot(path, meta);
        }
    }

    fn handle_inbound(&mut self, inbound: Inbound) -> Result<(), Fatal> {
        match inbound {
            Inbound::Message(envelope) => {
                self.cluster.heard_from(envelope.from);
                // A follower whose snapshot is overdue stops accepting entries. Only applied
                // entries count, because a snapshot can compact those and lift the limit.
                let appends = matches!(envelope.message, raft::Message::AppendEntries { .. });
                let applied_bytes = self.replica.raft().bytes_since_snapshot();
                if !appends || !self.snapshots.is_overdue(applied_bytes) {
                    let rejected = self.replica.step(envelope);
                    self.monitor.log_rejected_entry(rejected);
                }
            }
            Inbound::Silent { from, term, members } => {
                self.cluster.handle_silent(self.replica.raft(), from, term, members);
            }
            Inbound::Snapshot(snapshot) => {
                // Only one snapshot can be installed per step, so flush earlier output first.
                self.advance(None);
                self.replica.install(snapshot.envelope, snapshot.keyspace);
                self.advance(Some(snapshot.file));
            }
            Inbound::Receiving { from, term } => self.replica.report_receiving(from, term),
            Inbound::StreamEnded(peer) => {
                self.cluster.handle_stream_ended(self.replica.raft(), peer);
                self.replica.report_stream_ended(peer);
            }
            Inbound::Unreachable(peer) => self.replica.report_unreachable(peer),
            Inbound::SnapshotSent { to, delivered } => self.replica.report_snapshot(to, delivered),
            Inbound::Foreign { peer, cluster } => self.cluster.handle_foreign(peer, cluster)?,
        }
        Ok(())
    }

    fn handle_report(&mut self, event: ReportEvent) {
        match event {
            ReportEvent::Requested(reply) => {
                let mut report = self.replica.report();
                report.can_lead &=
                    !(self.transfer.is_stopping() || self.disk.is_full() || self.disk.is_hung());
                if let Some(report) = self.cluster.own_report(report) {
                    let _ = reply.send(report);
                }
            }
            ReportEvent::Polled { peer, sent_us, result } => {
                let polled = match result {
                    Ok(report) => self.cluster.accept_report(*report),
                    Err(polled) => *polled,
                };
                self.replica.handle_polled(peer, sent_us, polled);
            }
        }
    }

    /// Passes requests to group commit. Returns whether a batch is due.
    fn enqueue(&mut self, requests: impl Iterator<Item = Request>) -> bool {
        for request in requests {
            self.group_commit.push(request, self.now);
        }
        self.group_commit.is_due(self.now, self.is_writing())
    }

    /// Submits postponed writes, then the batch that is due, if any. `batch` is a scratch buffer.
    fn submit_requests(
        &mut self,
        source: &mut mpsc::Receiver<Request>,
        batch: &mut Vec<(Request, Client)>,
    ) {
        self.admission.observe(self.capacity(), self.now);
        for _ in 0..RETRIES_MAX {
            match self.admission.retry(self.capacity(), self.now) {
                ControlFlow::Continue(Some(write)) => self.submit(write),
                ControlFlow::Continue(None) => {}
                ControlFlow::Break(()) => break,
            }
        }
        if self.enqueue(drain(source, EVENTS_MAX)) {
            self.group_commit.take_due(batch);
            for (request, client) in batch.drain(..) {
                self.handle_request(request, client);
            }
        }
    }

    fn handle_request(&mut self, request: Request, client: Client) {
        match request {
            Request::Execute { batch, reply, permit, .. } => {
                self.handle_execute(Submission { batch, reply, permit, client });
            }
            Request::Block { ticket, call, origin, blocked, reply, .. } => {
                let raft = self.replica.raft();
                if call.call.spec.is_write()
                    && let Err(reason) = check_blocking_write(raft, &self.disk, &self.snapshots)
                {
                    let _ = reply.send(Err(Error::Unavailable(reason)));
                    return;
                }
                let client = BlockedClient { ticket, blocked: Some(blocked), reply };
                self.pending.submit_blocking(&mut self.replica, call, origin, client);
            }
            Request::Unblock { ticket } => self.pending.unblock(&mut self.replica, ticket),
            Request::TransferLeadership { done } => self.transfer.request_for_shutdown(done),
            Request::Health { reply } => drop(reply.send(Some(self.replica.health()))),
            Request::Administer { action, reply } => {
                self.pending.submit_admin(&mut self.replica, action, reply);
            }
            Request::WatchFollowers { reply } => {
                self.replica.ask_everybody();
                let _ = reply.send(self.followers.subscribe(self.replica.raft()));
            }
            Request::Status { digest, reply } => self.handle_status(digest, reply),
        }
    }

    fn handle_execute(&mut self, submission: Submission) {
        if !submission.batch.has_writes() {
            self.submit(submission);
        } else if let Some(write) = self.admission.admit(submission, self.capacity(), self.now) {
            self.submit(write);
        }
    }

    fn submit(&mut self, submission: Submission) {
        self.pending.submit(&mut self.replica, submission, self.now);
    }

    fn handle_status(&self, with_digest: bool, reply: oneshot::Sender<Status>) {
        let status = status::collect(&self.replica, &self.cluster, &self.snapshots);
        if with_digest {
            let view = self.replica.view();
            self.workers.read(reply, move || Status { digest: Some(view.digest()), ..status });
        } else {
            let _ = reply.send(status);
        }
    }

    /// Advances the replica and performs its output: messages, the log write, then replies.
    /// `received` is the file of a snapshot that was just offered to Raft.
    fn advance(&mut self, received: Option<Received>) {
        // Checked before any read runs, so that a client that enabled tracking and then read a key
        // misses no change to it.
        let observer = self.shared.observer.get();
        let is_watching = observer.is_some_and(|observer| observer.is_watching());
        self.replica.want_changes(is_watching);

        // Start replication and the disk write first, so that they overlap with applying entries.
        let mut ready = self.replica.begin_turn();
        for envelope in std::mem::take(&mut ready.messages) {
            self.transport.send(envelope);
        }
        let write = std::mem::take(&mut ready.write);
        // Dropping a snapshot that Raft declined deletes its file.
        let received = received.filter(|_| write.snapshot.is_some());
        let sendable = self.disk.write(write, received, std::mem::take(&mut ready.promises));

        let output = self.replica.end_turn(ready, clock::now_us);
        if let Some(observer) = observer.filter(|_| is_watching && !output.changes.is_empty()) {
            observer.changed(&output.changes);
        }
        let messages = self.replica.take_messages();
        if let Some(observer) = observer.filter(|_| !messages.list.is_empty() || messages.has_gap) {
            observer.published(messages);
        }
        self.shared.set_feature_level(self.replica.keyspace().cluster().level);
        self.send_after_sync(sendable);
        for request in output.begun {
            self.pending.notify_blocked(request);
        }
        for (request, outcome) in output.outcomes {
            self.pending.complete(request, outcome, &mut self.group_commit, self.now);
        }
        for heavy in output.heavy {
            self.pending.offload(heavy, &self.workers);
        }
        if let Some(work) = output.work {
            self.workers.apply(work);
        }
        if !output.garbage.is_empty() {
            self.workers.free(output.garbage, self.now);
        }
        self.cluster.publish_if_changed(self.replica.raft(), &self.disk);
        self.followers.publish(self.replica.raft());
    }

    /// Sends messages whose writes are now durable. One addressed to this node is its own vote.
    fn send_after_sync(&mut self, messages: Vec<raft::Envelope>) {
        let node = self.cluster.current().node;
        for envelope in messages {
            if envelope.to == node {
                self.replica.step(envelope);
            } else {
                self.transport.send(envelope);
            }
        }
    }
}

/// Takes up to `limit` queued items without waiting.
fn drain<T>(source: &mut mpsc::Receiver<T>, limit: usize) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| source.try_recv().ok()).take(limit)
}
