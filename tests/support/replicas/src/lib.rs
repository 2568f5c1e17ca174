//! In-memory replica harness, with a network that tests can partition.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

pub mod driver;
mod panics;
mod shorthands;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftkv_raft::{ElectionEvent, Envelope, Options, Recovered, Role};
use raftkv_replica::{
    Checkpoint, Effects, Input, KeyCounts, Outcome, Polled, Reload, Replica, RequestId, ScriptWork,
    Settings, Work,
};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::{self, Batch};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::pubsub::Message;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Keyspace, Reply};
use raftkv_storage::types::{Configuration, Entry, NodeId, SnapshotMeta};

pub use shorthands::Shorthands;

/// The correct time at the start of a cluster that exchanges reports.
const EPOCH_MS: u64 = 1_800_000_000_000;

pub fn node(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Parses `SET k v; GET k` into a batch. SELECT adds no reply.
pub fn batch(commands: &str) -> Batch {
    let mut batch = Batch::default();
    for command in commands.split_terminator(';') {
        let words: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
        match words[..] {
            [b"SELECT", db] => batch.select(DbIndex::parse(db).unwrap()),
            _ => batch.push(command::lookup(words[0]).unwrap(), &words[1..]),
        }
    }
    batch
}

pub fn bulk(text: &str) -> Reply {
    Reply::bulk(text)
}

/// Returns the outcome of a BLPOP that pops `value` from `key`.
pub fn pair(key: &str, value: &str) -> Outcome {
    Ok(vec![Reply::Array(vec![bulk(key), bulk(value)])])
}

/// Returns a cluster of three, and its leader.
pub fn led() -> (Cluster, NodeId) {
    Cluster::new(&["A", "B", "C"]).elected()
}

/// Returns a cluster of one, and its leader.
pub fn alone() -> (Cluster, NodeId) {
    Cluster::new(&["A"]).elected()
}

/// Returns a cluster of three at the latest feature level, and its leader.
pub fn upgraded() -> (Cluster, NodeId) {
    let (mut cluster, leader) = Cluster::reporting(&[0; 3]).elected();
    cluster.administer(leader, AdminAction::Upgrade).unwrap();
    cluster.tick(20);
    (cluster, leader)
}

/// A cluster of replicas whose syncs and messages take no time. Messages to and from the servers in
/// `cut_off` are lost.
#[derive(Default)]
pub struct Cluster {
    pub replicas: BTreeMap<NodeId, Replica>,
    pub cut_off: BTreeSet<NodeId>,
    pub network: VecDeque<Envelope>,
    pub outcomes: BTreeMap<RequestId, Vec<Outcome>>,
    pub wall_ms: BTreeMap<NodeId, u64>,
    /// The time on the monotonic clock that measures leases.
    pub now_us: u64,
    pub changes: BTreeMap<NodeId, Vec<Change>>,
    /// The number of reads that were offloaded from the event loop.
    pub away: usize,
    pub next: u64,
    /// Whether offloaded entries wait until the test calls [`Cluster::finish`].
    pub holds_work: bool,
    pub work: BTreeMap<NodeId, Vec<Work>>,
    /// If set, reloads wait here until the test passes them to [`Cluster::reload`].
    pub held_reloads: Option<Vec<Reload>>,
    /// Whether ticks advance the wall clocks, and the replicas exchange reports and digests.
    pub exchanges_reports: bool,
    /// The nodes that answer polls as a release that is too old does.
    pub old: BTreeSet<NodeId>,
    /// The pairs in which the first node's polls of the second fail.
    pub failed_polls: BTreeSet<(NodeId, NodeId)>,
    /// Selects the messages that the network loses.
    pub loses: Option<fn(&raftkv_raft::Message) -> bool>,
    /// Every entry that each node has written.
    pub logs: BTreeMap<NodeId, Vec<Entry>>,
    /// The nodes on which a command panics if its first argument is `panic:` and a
    /// [`Point`](raftkv_storage::keyspace::panics::Point) in lower case.
    pub buggy: BTreeSet<NodeId>,
    /// The reloads that each node has started.
    pub reloads: BTreeMap<NodeId, usize>,
    /// Whether a node takes a snapshot when its replica wants one, and sends it.
    pub sends_snapshots: bool,
    snapshots: BTreeMap<NodeId, (SnapshotMeta, Vec<u8>)>,
    output: BTreeMap<NodeId, Output>,
}

/// The effects of a replica that no test has taken yet.
#[derive(Default)]
pub struct Output {
    pub published: Vec<Message>,
    pub key_counts: Vec<KeyCounts>,
    pub election_events: Vec<ElectionEvent>,
    script_job: Option<Box<ScriptWork>>,
    checkpoint: Option<Checkpoint>,
}

impl Cluster {
    pub fn new(names: &[&str]) -> Self {
        Self::with(names, &Options::default())
    }

    pub fn with(names: &[&str], options: &Options) -> Self {
        let ids: Vec<NodeId> = names.iter().map(|name| node(name)).collect();
        let bootstrap = Configuration::bootstrap(ids.iter().copied());
        let replica = |(seed, id): (u64, &NodeId)| {
            let (options, recovered) = (options.clone(), Recovered::default());
            let keyspace = Keyspace::default();
            (*id, Replica::new(*id, options, bootstrap.clone(), recovered, keyspace, seed))
        };
        Self {
            replicas: (1..).zip(&ids).map(replica).collect(),
            wall_ms: ids.iter().map(|id| (*id, 1_000_000)).collect(),
            ..Self::default()
        }
    }

    /// Returns nodes A, B, … with these priorities, which exchange reports.
    pub fn reporting(priorities: &[u32]) -> Self {
        let mut cluster = Self::new(&["A", "B", "C", "D", "E"][..priorities.len()]);
        for (id, priority) in cluster.ids().into_iter().zip(priorities) {
            let settings = Settings { priority: *priority, ..Settings::default() };
            cluster.configure(id, |replica| replica.with_settings(settings));
            cluster.wall_ms.insert(id, EPOCH_MS);
        }
        Self { exchanges_reports: true, ..cluster }
    }

    /// Elects a leader, and returns it with the cluster.
    pub fn elected(mut self) -> (Self, NodeId) {
        let leader = self.elect();
        (self, leader)
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.replicas.keys().copied().collect()
    }

    /// Returns all nodes but one.
    pub fn others(&self, except: NodeId) -> Vec<NodeId> {
        self.replicas.keys().copied().filter(|id| *id != except).collect()
    }

    /// Applies builder methods to a replica.
    pub fn configure(&mut self, id: NodeId, change: impl FnOnce(Replica) -> Replica) {
        let replica = self.replicas.remove(&id).unwrap();
        self.replicas.insert(id, change(replica));
    }

    /// Returns the time by a correct clock, in a cluster that exchanges reports.
    pub fn true_ms(&self) -> u64 {
        EPOCH_MS + self.now_us / 1_000
    }

    /// Steps a wall clock to this distance from the correct time.
    pub fn skew(&mut self, id: NodeId, skew_ms: i64) {
        let wall_ms = self.true_ms().strict_add_signed(skew_ms);
        self.wall_ms.insert(id, wall_ms);
        self.replicas.get_mut(&id).unwrap().set_clocks(wall_ms, self.now_us);
    }

    /// Does the periodic work that a real node does for its replica: clocks, digests and polls.
    fn exchange_reports(&mut self) {
        let ids = self.ids();
        let mut reports = BTreeMap::new();
        for ((id, replica), wall_ms) in self.replicas.iter_mut().zip(self.wall_ms.values_mut()) {
            *wall_ms += 10;
            replica.set_clocks(*wall_ms, self.now_us);
            if let Some(checkpoint) = self.output.entry(*id).or_default().checkpoint.take() {
                replica.finish_digest(checkpoint);
            }
            replica.transfer_to_preferred();
            reports.extend(ids.iter().map(|to| ((*id, *to), replica.report_by_id(*to))));
        }
        for (to, replica) in &mut self.replicas {
            let members = replica.raft().configuration().members();
            for from in ids.iter().filter(|from| *from != to && members.contains(from)) {
                let is_cut_off = self.cut_off.contains(from) || self.cut_off.contains(to);
                let polled = if is_cut_off || self.failed_polls.contains(&(*to, *from)) {
                    Polled::Unreachable
                } else if self.old.contains(from) {
                    let mut report = reports[&(*from, *to)].clone();
                    (report.settings.supported_level, report.version) =
                        (FeatureLevel::V9, "0.1.3".into());
                    Polled::Report(report)
                } else {
                    Polled::Report(reports[&(*from, *to)].clone())
                };
                replica.handle_polled(*from, self.now_us, polled);
            }
        }
    }

    pub fn begin_admin(&mut self, at: NodeId, action: AdminAction) -> RequestId {
        self.next += 1;
        self.replicas.get_mut(&at).unwrap().administer(RequestId(self.next), action);
        RequestId(self.next)
    }

    /// Returns the integer that an administrative request answers, or the text of its refusal.
    pub fn administer(&mut self, at: NodeId, action: AdminAction) -> Result<i64, String> {
        let request = self.begin_admin(at, action);
        self.await_admin(request)
    }

    /// Ticks until an administrative request ends. Returns its integer, or the text of its error.
    pub fn await_admin(&mut self, request: RequestId) -> Result<i64, String> {
        for _ in 0..1_000 {
            self.tick(1);
            match self.outcome(request).map(|outcome| outcome.as_deref()) {
                Some(Err(error)) => return Err(error.to_string()),
                Some(Ok([Reply::Integer(result)])) => return Ok(*result),
                Some(Ok([Reply::Error(text)])) => return Err(String::from_utf8_lossy(text).into()),
                other => assert_eq!(other, None),
            }
        }
        panic!("no outcome in 1,000 ticks");
    }

    pub fn alarms(&self, id: NodeId) -> Vec<&'static str> {
        self.replicas[&id].health().alarms.iter().map(|alarm| alarm.code).collect()
    }

    /// Runs event-loop iterations and delivers messages until the cluster is idle.
    pub fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for id in self.ids() {
                quiet &= !self.turn(id);
            }
            while let Some(envelope) = self.network.pop_front() {
                quiet = false;
                if self.loses.is_some_and(|loses| loses(&envelope.message)) {
                    continue;
                }
                let ends = [envelope.from, envelope.to];
                if ends[0] == ends[1] || !ends.iter().any(|id| self.cut_off.contains(id)) {
                    self.deliver(envelope);
                }
            }
            if quiet {
                return;
            }
        }
    }

    /// Runs one event-loop iteration of a replica, and returns whether it did anything.
    pub fn turn(&mut self, id: NodeId) -> bool {
        self.enter(id);
        self.take_wanted_snapshot(id);
        let replica = self.replicas.get_mut(&id).unwrap();
        if !self.exchanges_reports {
            replica.handle(Input::WallClock(self.wall_ms[&id], self.now_us));
        }
        let effects = replica.iterate(|| self.now_us);
        let Effects { messages, write, messages_after_sync, outcomes, offloaded_reads, .. } =
            effects;
        let quiet = messages.is_empty()
            && write.is_empty()
            && messages_after_sync.is_empty()
            && outcomes.is_empty()
            && offloaded_reads.is_empty()
            && effects.offloaded_entry.is_none()
            && effects.reload_job.is_none();
        let output = self.output.entry(id).or_default();
        output.published.extend(effects.published.list);
        output.key_counts.extend(Some(effects.key_counts).filter(|it| *it != KeyCounts::default()));
        output.election_events.extend(effects.election_events);
        output.script_job = effects.script_job;
        output.checkpoint = effects.digest_job.map(Checkpoint::of).or(output.checkpoint);
        if let Some(last) = write.entries.last() {
            replica.persisted(last.id);
        }
        if let Some(keys) = effects.cache_reads {
            for other in self.others(id) {
                self.replica(other).handle(Input::CacheReads(keys.clone()));
            }
        }
        self.logs.entry(id).or_default().extend(write.entries);
        self.work.entry(id).or_default().extend(effects.offloaded_entry.map(|work| *work));
        match &mut self.held_reloads {
            Some(held) => held.extend(effects.reload_job.map(|job| *job)),
            None => effects.reload_job.into_iter().for_each(|job| self.reload(id, *job)),
        }
        if !self.holds_work {
            self.finish(id);
        }
        self.network.extend(messages.into_iter().chain(messages_after_sync));
        self.changes.entry(id).or_default().extend(effects.changes);
        self.away += offloaded_reads.len();
        for it in offloaded_reads {
            let replies = it.view.read(&it.reads, it.clock_ms);
            self.outcomes.entry(it.request).or_default().push(Ok(replies));
        }
        for (request, outcome) in outcomes {
            self.outcomes.entry(request).or_default().push(outcome);
        }
        !quiet || self.replicas[&id].wake_at_ms() == Some(0)
    }

    /// Runs an iteration, and returns the output that has accumulated.
    pub fn output(&mut self, id: NodeId) -> &mut Output {
        self.turn(id);
        self.output.entry(id).or_default()
    }

    /// Runs an iteration with an idle script thread, and returns the job that it starts.
    pub fn start_scripts(&mut self, id: NodeId) -> Option<Box<ScriptWork>> {
        self.replica(id).set_script_thread_idle(true);
        let job = self.output(id).script_job.take();
        self.replica(id).set_script_thread_idle(false);
        job
    }

    /// Applies the offloaded entries.
    pub fn finish(&mut self, id: NodeId) {
        self.enter(id);
        for work in self.work.remove(&id).unwrap_or_default() {
            self.replicas.get_mut(&id).unwrap().finish(work.run());
        }
    }

    pub fn tick(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now_us += 10_000;
            if self.exchanges_reports {
                self.exchange_reports();
            }
            self.replicas.values_mut().for_each(|replica| replica.tick(false));
            self.settle();
        }
    }

    /// Ticks until a server that is not cut off leads, and returns it.
    pub fn elect(&mut self) -> NodeId {
        for _ in 0..1_000 {
            self.tick(1);
            let leader = self.replicas.iter().find(|(id, replica)| {
                !self.cut_off.contains(id) && replica.raft().role() == Role::Leader
            });
            if let Some((leader, _)) = leader {
                return *leader;
            }
        }
        panic!("no leader in 1,000 ticks");
    }

    pub fn submit(&mut self, to: NodeId, commands: &str) -> RequestId {
        self.submit_batch(to, batch(commands))
    }

    pub fn replica(&mut self, id: NodeId) -> &mut Replica {
        self.replicas.get_mut(&id).unwrap()
    }

    pub fn submit_batch(&mut self, to: NodeId, batch: Batch) -> RequestId {
        self.enter(to);
        self.next += 1;
        let request = RequestId(self.next);
        self.replicas.get_mut(&to).unwrap().submit(request, batch);
        request
    }

    /// Submits a blocking command, and runs the cluster until it is idle.
    pub fn wait(&mut self, at: NodeId, command: &str) -> RequestId {
        let request = self.begin_wait(at, command);
        self.settle();
        request
    }

    /// Submits a blocking command.
    pub fn begin_wait(&mut self, at: NodeId, command: &str) -> RequestId {
        self.block(at, command, 0, None)
    }

    /// Submits a blocking command with a database and a deduplication ID.
    pub fn block(
        &mut self,
        at: NodeId,
        command: &str,
        db: u8,
        dedup_id: Option<DedupId>,
    ) -> RequestId {
        self.next += 1;
        let request = RequestId(self.next);
        let words: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
        let call = Call::new(command::lookup(words[0]).unwrap(), &words[1..]);
        let db = DbIndex::new(db).unwrap();
        self.replica(at).block(request, BlockedCall { call, db, dedup_id, caller: None }, 0, None);
        request
    }

    /// Returns the one outcome of a request, if it has ended.
    pub fn outcome(&self, request: RequestId) -> Option<&Outcome> {
        let outcomes = self.outcomes.get(&request)?;
        assert_eq!(outcomes.len(), 1, "a request ends once");
        outcomes.first()
    }

    pub fn run(&mut self, to: NodeId, commands: &str) -> Outcome {
        self.run_batch(to, batch(commands))
    }

    pub fn run_batch(&mut self, to: NodeId, batch: Batch) -> Outcome {
        let request = self.submit_batch(to, batch);
        self.settle();
        self.outcome(request).expect("it ended").clone()
    }

    /// Checks that all replicas reach the same state, and that it survives a snapshot.
    pub fn assert_converges(&mut self) {
        self.cut_off.clear();
        self.tick(50);
        let mut digests = BTreeSet::new();
        for replica in self.replicas.values() {
            let mut bytes = Vec::new();
            replica.view().write_to(&mut bytes).unwrap();
            let restored = Keyspace::read_from(&mut &bytes[..]).unwrap();
            assert_eq!(restored.cluster(), replica.keyspace().cluster());
            digests.extend([replica.view().digest(), restored.view().digest()]);
        }
        assert_eq!(digests.len(), 1);
    }

    pub fn set_wall(&mut self, id: NodeId, wall_ms: u64) {
        self.wall_ms.insert(id, wall_ms);
        self.replicas.get_mut(&id).unwrap().handle(Input::WallClock(wall_ms, self.now_us));
    }
}
