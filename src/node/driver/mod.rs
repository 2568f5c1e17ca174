//! The loop: gather what has arrived, take one turn, carry out what it decided.
//!
//! Nothing here decides anything about consistency. A turn is a batch: whatever arrived while the
//! last one was carried out, or is ready now, shares one write, one sync, one message to each peer,
//! one round for all reads.

mod admission;
mod alarm;
mod blocked;
mod counted;
mod gather;
mod hand_over;
mod monitor;
mod regulars;
mod report;
mod requests;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Cluster;
use raftkv_storage::snapshot::Received;
use raftkv_storage::types::{ClusterId, EntryId, NodeId};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};

use super::clock;
use super::disk::{Disk, Done};
use super::followers::Following;
use super::handle::{Observed, Request};
use super::reports::ReportEvent;
use super::snapshots::{Snapshots, Taken};
use crate::allocator;
use crate::raft;
use crate::replica::{self, Outcome, Replica, RequestId};
use crate::transport::{Inbound, Transport};
use admission::Execute;
use alarm::Alarm;
use blocked::Blocked;
use counted::CountedMap;
pub(super) use counted::Spread;
use gather::{Gathering, gather};
use hand_over::HandOver;
pub(super) use monitor::Monitor;
use waiting::Waiting;

/// The unit of the core's timeouts.
pub(crate) const TICK: Duration = Duration::from_millis(10);
/// The most events of one kind that are taken at once: keeps a turn short enough for heartbeats
/// under any load.
const EVENTS_MAX: usize = 1024;
/// Reads on views that run at once. Each may take a thread and tens of megabytes; the others wait.
const HEAVY_READS_MAX: usize = 4;
/// How long a client waits for an outcome, at the most, from when there is room for what it asks
/// for. Leadership that cannot be used is lost much sooner; what takes this long is a disk that
/// hangs, or is full.
pub(super) const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// How long writes wait when there is room for none of them.
const PATIENCE: Duration = Duration::from_secs(5);

/// How often memory is given back after something large was dropped, and how long to wait before
/// each time: to drop it takes a while, and the allocator keeps for a second what has become free.
const GIVE_BACKS: u32 = 3;
const GIVE_BACK_AFTER: Duration = Duration::from_millis(1_100);

/// Why a node cannot go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fatal {
    /// The disk failed.
    #[error("{0}; the node stops, because nothing written since the last sync can be believed")]
    Disk(#[from] raftkv_storage::Error),
    /// The disk thread panicked. What it said of it is on standard error.
    #[error("the disk thread ended by a bug; the node stops")]
    DiskThread,
    /// The data directory belongs to another cluster than the peers.
    #[error(
        "this node's data directory is of cluster {ours}, but its peers are of cluster {theirs}: \
         is --data-dir right?"
    )]
    Foreign {
        /// Ours.
        ours: ClusterId,
        /// Theirs.
        theirs: ClusterId,
    },
}

/// Where the loop's events come from.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) requests: mpsc::Receiver<Request>,
    pub(crate) inbound: mpsc::Receiver<Inbound>,
    pub(crate) reports: mpsc::Receiver<ReportEvent>,
    pub(crate) done: mpsc::UnboundedReceiver<Done>,
    pub(crate) taken: mpsc::UnboundedReceiver<Taken>,
}

/// The loop's state.
#[derive(Debug)]
pub(crate) struct Driver {
    /// Never dropped, for the process ends with it, and the system takes its memory back at once.
    /// Freed key by key, it would keep the connections open meanwhile, and the next leader waiting
    /// for answers of a node that gives none any more.
    pub(crate) replica: ManuallyDrop<Replica>,
    pub(crate) disk: Disk,
    pub(crate) transport: Transport,
    pub(crate) snapshots: Snapshots,
    /// What the frontends know of the cluster.
    pub(crate) cluster: watch::Sender<Arc<Cluster>>,
    observed: Observed,
    following: Following,
    monitor: Monitor,
    /// Administrative requests that wait for their outcome.
    administering: CountedMap<RequestId, oneshot::Sender<Outcome>>,
    /// Requests that wait for their outcome.
    waiting: CountedMap<RequestId, Waiting>,
    /// Writes that wait until there is room for them.
    postponed: VecDeque<Execute>,
    /// When there was room for a write last, about.
    had_room: Instant,
    /// Those that wait for something to come.
    blocked: Blocked,
    last_request: u64,
    /// When what this turn is about was taken in.
    now: Instant,
    gathering: Gathering,
    heavy_slots: Arc<Semaphore>,
    /// When memory is given back next, and how often still.
    give_back: Option<(Instant, u32)>,
    /// Entries that take long to apply: one, and those whose keyspace a snapshot has replaced.
    work: JoinSet<replica::Done>,
    /// The cluster that this node is of, by what its directory or its committed log says.
    identity: Option<ClusterId>,
    /// Leadership is being handed over.
    hand_over: Option<HandOver>,
    /// The file of the snapshot that the core decides about in this turn.
    incoming: Option<Received>,
    /// What peers said that refused us as of another cluster.
    foreign: BTreeMap<NodeId, ClusterId>,
    /// The peers of which it was said that they have lost what they acknowledged.
    lost: BTreeSet<NodeId>,
    /// The last entry of a leader that could not be applied here.
    refused: Option<EntryId>,
    /// The members that the leader has not heard from lately, by what it said last.
    silent: BTreeSet<NodeId>,
    /// Whose stream has ended, until it or its successor is heard from.
    gone: Option<NodeId>,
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
    Wake,
}

impl Driver {
    pub(crate) fn new(
        replica: Replica,
        disk: Disk,
        transport: Transport,
        snapshots: Snapshots,
        cluster: watch::Sender<Arc<Cluster>>,
        observed: Observed,
        monitor: Monitor,
    ) -> Self {
        let identity = cluster.borrow().cluster;
        Self {
            identity,
            replica: ManuallyDrop::new(replica),
            disk,
            transport,
            snapshots,
            cluster,
            observed,
            following: Following::new(),
            monitor,
            administering: CountedMap::default(),
            waiting: CountedMap::default(),
            postponed: VecDeque::new(),
            had_room: Instant::now(),
            blocked: Blocked::default(),
            last_request: 0,
            now: Instant::now(),
            gathering: Gathering::new(Instant::now()),
            heavy_slots: Arc::new(Semaphore::new(HEAVY_READS_MAX)),
            give_back: None,
            work: JoinSet::new(),
            hand_over: None,
            incoming: None,
            foreign: BTreeMap::new(),
            lost: BTreeSet::new(),
            refused: None,
            silent: BTreeSet::new(),
            gone: None,
        }
    }

    /// Runs until `stop` is told, or something happens after which a node must not go on.
    pub(crate) async fn run(
        &mut self,
        mut sources: Sources,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<(), Fatal> {
        let mut ticks = tokio::time::interval(TICK);
        // A process that was stopped for long has missed messages, not only ticks: it must not
        // campaign at once, nor believe that its pledges have run out.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut inbound = Vec::with_capacity(EVENTS_MAX);
        let mut requests = Vec::with_capacity(EVENTS_MAX);
        let mut alarm = Alarm::new();
        loop {
            let wake = self.wake_at();
            let event = tokio::select! {
                biased;
                _ = &mut stop => Event::Stop,
                // What comes rarely is first: all else may be ready each time, for ever.
                Some(taken) = sources.taken.recv() => Event::Taken(taken),
                Some(applied) = self.work.join_next() => Event::Applied(applied),
                _ = ticks.tick() => Event::Tick,
                Some(report) = sources.reports.recv() => Event::Report(report),
                done = sources.done.recv() => Event::Done(done.ok_or(Fatal::DiskThread)?),
                _ = sources.inbound.recv_many(&mut inbound, EVENTS_MAX) => Event::Inbound,
                _ = sources.requests.recv_many(&mut requests, EVENTS_MAX),
                    if self.hand_over.is_none() => Event::Requests,
                () = alarm.wait_until(wake) => Event::Wake,
            };
            if matches!(event, Event::Requests) && self.only_holds(&mut requests) {
                continue;
            }
            // Whoever is ready to ask or answer does so first: a turn costs as much however much it
            // is for.
            tokio::task::yield_now().await;
            self.read_clocks();
            let is_tick = matches!(event, Event::Tick);
            match event {
                Event::Stop => {
                    self.refuse_postponed();
                    return Ok(());
                }
                Event::Done(done) => self.handle_done(done)?,
                Event::Taken(taken) => self.handle_taken(taken),
                Event::Report(report) => self.handle_report(report),
                Event::Applied(Ok(done)) => self.replica.finish(done),
                // A bug that ends the node, as it does on the loop.
                Event::Applied(Err(error)) => std::panic::resume_unwind(error.into_panic()),
                Event::Tick | Event::Inbound | Event::Requests | Event::Wake => {}
            }
            // What arrived meanwhile belongs to the same turn.
            while let Ok(done) = sources.done.try_recv() {
                self.handle_done(done)?;
            }
            if is_tick {
                // Behind that: after a pause of the process the disk would seem to hang.
                self.handle_tick();
            }
            inbound.extend(gather(&mut sources.inbound, EVENTS_MAX - inbound.len()));
            for inbound in inbound.drain(..) {
                self.handle_inbound(inbound)?;
            }
            self.take_requests(&mut sources.requests);
            self.begin_hand_over();
            self.turn();
            self.end_hand_over();
        }
    }

    fn read_clocks(&mut self) {
        self.now = Instant::now();
        self.replica.set_clocks(clock::wall_ms(), clock::now_us());
    }

    /// Returns when the next turn is due though nothing has happened.
    fn wake_at(&self) -> Option<Instant> {
        let wake = self.replica.wake_at_ms().map(|at| {
            let wait = at.saturating_sub(clock::wall_ms());
            if wait == 0 { self.now } else { Instant::now() + Duration::from_millis(wait) }
        });
        let held = self.gathering.wait_until(self.is_writing());
        let held = held.filter(|_| self.hand_over.is_none());
        wake.into_iter().chain(held).min()
    }

    fn handle_done(&mut self, done: Done) -> Result<(), Fatal> {
        let written = match done {
            Done::Written(written) => written,
            Done::Failed(error) => return Err(error.into()),
        };
        self.gathering.sync_time = self.disk.written(&written);
        if let Some(last) = written.persisted {
            self.replica.persisted(last);
        }
        if let Some((path, meta)) = written.installed {
            tracing::info!(snapshot = %meta.last, "installed snapshot");
            self.snapshots.note_installed(&path);
            self.disk.compact(meta.last.index);
            self.transport.set_snapshot(path, meta);
        }
        self.release(written.promises);
        Ok(())
    }

    fn handle_tick(&mut self) {
        self.note_room();
        self.gathering.regulars.forget_gone(self.now);
        let (led, hangs) = (self.leads(), self.disk.is_hung());
        self.replica.tick(hangs);
        if led && hangs && !self.leads() {
            tracing::error!("the disk hangs: the node gives up leading");
        }
        self.monitor.tick(&mut self.replica, self.now);
        self.hand_over_to_preferred();
        self.publish();
        self.answer_late();
        self.report_lost();
        if let Some((_, left)) = self.give_back.filter(|(at, _)| self.now >= *at) {
            allocator::give_back();
            self.give_back = (left > 1).then(|| (self.now + GIVE_BACK_AFTER, left - 1));
        }
        let raft = self.replica.raft();
        self.transport.set_log_bytes(raft.log_bytes_ever());
        self.transport.set_majority_at_hand(raft.has_majority_at_hand());
        if self.snapshots.is_due(self.replica.bytes_since_snapshot(), raft.wants_snapshot()) {
            let newest = raft.snapshot();
            let (meta, view) = self.replica.snapshot();
            // What is due may still wait for an entry that takes long.
            if meta.last > newest {
                self.snapshots.take(meta, view, raft.bytes_above_snapshot());
            }
        }
    }

    fn leads(&self) -> bool {
        self.replica.raft().role() == raft::Role::Leader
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
                self.gone = self.gone.filter(|gone| *gone != envelope.from);
                // A follower that can write no snapshot takes no more log. Only what was applied
                // counts: of that a snapshot can be written, and then it goes on.
                let appends = matches!(envelope.message, raft::Message::AppendEntries { .. });
                let applied_bytes = self.replica.raft().bytes_since_snapshot();
                if !appends || !self.snapshots.is_overdue(applied_bytes) {
                    let refused = self.replica.step(envelope);
                    self.report_refused(refused);
                }
            }
            Inbound::Silent { from, term, members } => self.handle_silent(from, term, members),
            Inbound::Snapshot(snapshot) => {
                // At most one can be installed in a turn: decide about the one before first.
                self.turn();
                self.incoming = Some(snapshot.file);
                self.replica.install(snapshot.envelope, snapshot.keyspace);
                self.turn();
            }
            Inbound::Receiving { from, term } => self.replica.report_receiving(from, term),
            Inbound::StreamEnded(peer) => {
                self.note_gone(peer);
                self.replica.report_stream_ended(peer);
            }
            Inbound::Unreachable(peer) => self.replica.report_unreachable(peer),
            Inbound::SnapshotSent { to, delivered } => self.replica.report_snapshot(to, delivered),
            Inbound::Foreign { peer, cluster } => self.handle_foreign(peer, cluster)?,
        }
        Ok(())
    }

    /// Ends the node when it is the odd one out: a majority of its peers, and at least two, say
    /// that they are of one other cluster. A single stray peer proves nothing.
    fn handle_foreign(&mut self, peer: NodeId, theirs: ClusterId) -> Result<(), Fatal> {
        if self.foreign.insert(peer, theirs) != Some(theirs) {
            tracing::error!(%peer, cluster = %theirs, "refused: the peer is of another cluster");
        }
        let peers = self.cluster.borrow().members.len() - 1;
        let agreeing = self.foreign.values().filter(|cluster| **cluster == theirs).count();
        match self.identity {
            Some(ours) if agreeing >= 2 && agreeing > peers / 2 => {
                Err(Fatal::Foreign { ours, theirs })
            }
            _ => Ok(()),
        }
    }

    /// Takes a turn and carries it out.
    fn turn(&mut self) {
        let mut free = Vec::new();
        let turn = self.observed.turn(&mut self.replica, |ready| {
            let messages = std::mem::take(&mut ready.messages);
            messages.into_iter().for_each(|envelope| self.transport.send(envelope));
            let write = std::mem::take(&mut ready.write);
            // A snapshot that the core did not want is dropped here, and its file with it.
            let received = self.incoming.take().filter(|_| write.snapshot.is_some());
            free = self.disk.write(write, received, std::mem::take(&mut ready.promises));
        });
        self.release(free);
        for request in turn.begun {
            self.blocked.begin(request);
        }
        for (request, outcome) in turn.outcomes {
            self.answer(request, outcome);
        }
        for heavy in turn.heavy {
            self.run_heavy(heavy);
        }
        if let Some(work) = turn.work {
            self.work.spawn_blocking(move || work.run());
        }
        if !turn.garbage.is_empty() {
            self.give_back = Some((self.now + GIVE_BACK_AFTER, GIVE_BACKS));
            tokio::task::spawn_blocking(move || drop(turn.garbage));
        }
        self.note_changes();
        self.following.publish(self.replica.raft());
    }

    /// Sends promises whose writes are durable. One to this node itself is its own vote.
    fn release(&mut self, promises: Vec<raft::Envelope>) {
        let node = self.cluster.borrow().node;
        for envelope in promises {
            if envelope.to == node {
                self.replica.step(envelope);
            } else {
                self.transport.send(envelope);
            }
        }
    }
}
