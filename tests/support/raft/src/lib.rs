//! In-memory Raft harness: servers, a network and disks that a test drives step by step.
//!
//! A message stays in the network until the test delivers or drops it. Writes are synced at once
//! unless the test defers that, and a crash loses unsynced writes. The state machine is the list of
//! applied commands.
//!
//! Every event is recorded in [`Cluster::trace`] and checked against the safety properties of
//! Figure 3, and on request against the causal [`rules`].

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

pub mod disk;
pub mod explore;
pub mod node;
pub mod notation;
pub mod rules;
pub mod safety;
pub mod search;
pub mod trace;

use std::collections::{BTreeMap, BTreeSet};

use raftkv_raft::{Envelope, Message, Options, Raft, ReadId, Recovered, Role};
use raftkv_types::{Configuration, EntryId, NodeId, Term};
use rustc_hash::FxHashMap;

pub use node::Node;
use node::{Event, Launch};
use rules::Rules;
use safety::Safety;

/// Returns a server's id.
pub fn id(name: &str) -> NodeId {
    name.parse().expect("invalid node id")
}

/// A cluster of Raft servers, with the network between them.
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, Node>,
    /// The state machine of each node: the commands that it has applied.
    pub states: BTreeMap<NodeId, Vec<String>>,
    /// The messages in flight, oldest first.
    pub network: Vec<Envelope>,
    /// Each distinct message with its number, and the next number.
    pub sent: FxHashMap<Envelope, usize>,
    sent_count: usize,
    /// One-way links that lose everything.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    pub options: Options,
    pub configuration: Configuration,
    pub sync_at_once: bool,
    /// The servers that sync only on request, even with `sync_at_once`.
    pub slow_disks: BTreeSet<NodeId>,
    /// The servers that start with [`Raft::with_disk_loss_detection`].
    pub detecting: BTreeSet<NodeId>,
    /// Whether servers start with [`Raft::with_stored_log`].
    pub has_stored_log: bool,
    /// One line for each event, recorded if `traced` is set.
    pub trace: Vec<String>,
    pub traced: bool,
    /// The number of events so far.
    events: usize,
    /// The reads that were answered.
    pub served: BTreeSet<ReadId>,
    pub safety: Safety,
    seed: u64,
}

impl Cluster {
    /// Starts a new cluster of these members.
    pub fn new(configuration: Configuration, options: Options, seed: u64) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            states: BTreeMap::new(),
            network: Vec::new(),
            sent: FxHashMap::default(),
            sent_count: 0,
            cut: BTreeSet::new(),
            options,
            configuration,
            sync_at_once: true,
            slow_disks: BTreeSet::new(),
            detecting: BTreeSet::new(),
            has_stored_log: false,
            trace: Vec::new(),
            traced: true,
            events: 0,
            served: BTreeSet::new(),
            safety: Safety::default(),
            seed,
        };
        for member in cluster.configuration.members() {
            cluster.recover(member, Recovered::default());
        }
        cluster
    }

    /// Starts a new cluster of `count` voters, `n1`, `n2`, … .
    pub fn voters(count: usize) -> Self {
        let voters = (1..=count).map(|number| id(&format!("n{number}")));
        Self::new(Configuration::bootstrap(voters), Options::default(), 1)
    }

    /// Replaces a server's disk by one with the state `recovered`, and starts the server.
    pub fn recover(&mut self, id: NodeId, recovered: Recovered) {
        // The clocks of different nodes show different times.
        let now_us = self.nodes.len() as u64 * 7_000_000;
        self.nodes.insert(id, Node::new(id, recovered, now_us));
        self.restart(id);
    }

    /// Restarts a server with disk loss detection, which it keeps from now on.
    pub fn detect_disk_loss(&mut self, id: NodeId) {
        self.detecting.insert(id);
        self.restart(id);
    }

    /// Checks the causal rules from now on. Call it before the first election.
    pub fn check_rules(&mut self) {
        self.safety.check_rules();
        let rules = Rules::new(self.configuration.clone());
        self.nodes.values_mut().for_each(|node| node.rules = Some(rules.clone()));
    }

    pub fn crash(&mut self, id: NodeId) {
        self.act(id, Node::crash);
    }

    /// Returns the settings with which a server is started.
    pub fn launch(&self, id: NodeId) -> Launch {
        Launch {
            options: self.options.clone(),
            founders: self.configuration.clone(),
            seed: self.seed,
            detects_disk_loss: self.detecting.contains(&id),
            has_stored_log: self.has_stored_log,
        }
    }

    pub fn restart(&mut self, id: NodeId) {
        let (launch, position) = (self.launch(id), self.position(id));
        self.act(id, |node| node.restart(&launch, position));
    }

    /// Restarts a server without its log. If `is_wiped`, it also loses its term and vote, and no
    /// message that was sent to it before reaches it any more.
    pub fn lose_log(&mut self, id: NodeId, is_wiped: bool) {
        if is_wiped {
            self.network.retain(|envelope| envelope.to != id);
            self.sent.retain(|envelope, _| envelope.to != id);
        }
        self.act(id, |node| node.lose_log(is_wiped));
        self.restart(id);
    }

    pub fn node(&self, id: NodeId) -> &Node {
        self.nodes.get(&id).expect("the node exists")
    }

    fn position(&self, id: NodeId) -> usize {
        self.nodes.keys().take_while(|other| **other < id).count()
    }

    /// Returns a server's Raft state. Panics if the server is down.
    pub fn raft(&self, id: NodeId) -> &Raft {
        self.node(id).raft()
    }

    /// Runs an action on a node, then traces and checks its events and sends its messages.
    pub fn act<T>(&mut self, id: NodeId, action: impl FnOnce(&mut Node) -> T) -> T {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        node.is_slow = !self.sync_at_once || self.slow_disks.contains(&id);
        let result = action(node);
        if self.has_stored_log {
            node.read_log();
        }
        let events = std::mem::take(&mut node.events);
        self.handle(id, &events);
        result
    }

    fn handle(&mut self, id: NodeId, events: &[Event]) {
        let nodes = Vec::from_iter(self.nodes.values());
        self.safety.check(self.position(id), events, &nodes, self.sent_count);
        self.events += events.len();
        let state = self.states.entry(id).or_default();
        for event in events {
            match event {
                Event::Sent(envelope) => {
                    self.network.push(envelope.clone());
                    if !self.sent.contains_key(envelope) {
                        self.sent.insert(envelope.clone(), self.sent_count);
                        self.sent_count += 1;
                    }
                }
                Event::Started { snapshot } => *state = self.safety.state_at(*snapshot),
                Event::Installed(meta) => *state = self.safety.state_at(meta.last),
                Event::Applied { entry, .. } => state.extend(notation::command(entry)),
                Event::Served { read, .. } => self.served.extend([*read]),
                _ => {}
            }
            if self.traced {
                self.trace.extend(notation::event(id, event, state));
            }
        }
    }

    /// Passes an input to a server, if it runs, without ending its turn.
    pub fn with<T>(&mut self, id: NodeId, event: impl FnOnce(&mut Raft) -> T) -> Option<T> {
        self.act(id, |node| node.with(event))
    }

    /// Passes an input to a server, and ends its turn.
    pub fn event<T>(&mut self, id: NodeId, event: impl FnOnce(&mut Raft) -> T) -> Option<T> {
        self.act(id, |node| node.event(event))
    }

    pub fn turn(&mut self, id: NodeId) {
        self.act(id, Node::turn);
    }

    pub fn wait(&mut self, id: NodeId, us: u64) {
        self.act(id, |node| node.wait(us));
    }

    /// Makes all writes of a server durable.
    pub fn sync(&mut self, id: NodeId) {
        self.act(id, |node| node.sync(usize::MAX));
    }

    pub fn note(&mut self, line: impl FnOnce() -> String) {
        self.events += 1;
        if self.traced {
            self.trace.push(line());
        }
    }

    /// Delivers the message at index `at` of the network. It is lost if the link is cut or the
    /// recipient is down.
    pub fn deliver(&mut self, at: usize) {
        let envelope = self.network.remove(at);
        let running = self.nodes.get(&envelope.to).is_some_and(|node| node.raft.is_some());
        if running && !self.cut.contains(&(envelope.from, envelope.to)) {
            self.bring(envelope);
        } else {
            self.lose(envelope);
        }
    }

    /// Delivers a message to its recipient. For a snapshot, also reports the successful transfer to
    /// the sender.
    pub fn bring(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        if matches!(envelope.message, Message::InstallSnapshot { .. }) {
            self.event(from, |raft| raft.report_snapshot(to, true));
        }
        self.receive(envelope);
    }

    /// Delivers a delayed copy of a message, if one with this number exists. Distinct messages are
    /// numbered from zero, in the order in which they were first sent.
    pub fn redeliver(&mut self, number: usize) {
        let found = self.sent.iter().find(|(_, it)| **it == number);
        let Some(envelope) = found.map(|(envelope, _)| envelope.clone()) else { return };
        self.note(|| format!("delayed: {}", notation::envelope(&envelope)));
        self.receive(envelope);
    }

    fn receive(&mut self, envelope: Envelope) {
        if let Some(&number) = self.sent.get(&envelope) {
            let (from, to) = (self.position(envelope.from), self.position(envelope.to));
            self.safety.deliver(from, to, envelope.term, number);
        }
        self.act(envelope.to, |node| node.receive(envelope));
    }

    pub fn drop_at(&mut self, at: usize) {
        let envelope = self.network.remove(at);
        self.lose(envelope);
    }

    fn lose(&mut self, envelope: Envelope) {
        self.note(|| format!("lost: {}", notation::envelope(&envelope)));
        if matches!(envelope.message, Message::InstallSnapshot { .. }) {
            self.event(envelope.from, |raft| raft.report_snapshot(envelope.to, false));
        }
    }

    /// Delivers all messages, including those that they cause, until the network is empty.
    pub fn stabilize(&mut self) {
        for _ in 0..10_000 {
            if self.network.is_empty() {
                return;
            }
            self.deliver(0);
        }
        panic!("the network never became idle:\n{}", self.trace.join("\n"));
    }

    pub fn tick(&mut self, id: NodeId) {
        self.act(id, Node::tick);
    }

    /// Ticks every server `ticks` times, and delivers all messages after each round.
    pub fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.tick(id);
            }
            self.stabilize();
        }
    }

    /// Ticks a server until it produces an event, normally because its election timeout fires.
    pub fn campaign(&mut self, id: NodeId) {
        let before = self.events;
        for _ in 0..self.options.election_ticks.end {
            self.tick(id);
            if self.events > before {
                return;
            }
        }
    }

    /// Advances every follower by the minimum election timeout, so that it would grant a vote. If
    /// one starts to campaign, its pre-vote requests are dropped.
    pub fn forget_leader(&mut self) {
        let follows =
            |node: &Node| node.raft.as_ref().is_some_and(|raft| raft.role() == Role::Follower);
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            for _ in 0..self.options.election_ticks.start {
                if follows(self.node(id)) {
                    self.act(id, Node::begin_tick);
                }
            }
            if self.node(id).raft.is_some() && !follows(self.node(id)) {
                self.turn(id);
                let pre_vote =
                    |message: &Message| matches!(message, Message::RequestVote { pre: true, .. });
                self.network.retain(|e| e.from != id || !pre_vote(&e.message));
            }
        }
    }

    /// Makes a server the leader, deposing any other, and delivers all resulting messages.
    pub fn elect(&mut self, id: NodeId) {
        for other in self.leaders() {
            // The old leader gets no responses for an election timeout, so it steps down.
            (0..self.options.election_ticks.start).for_each(|_| {
                self.act(other, Node::begin_tick);
            });
            self.turn(other);
        }
        // The first attempt may only teach the server its term.
        for _ in 0..3 {
            self.forget_leader();
            self.campaign(id);
            self.stabilize();
            if self.raft(id).role() == Role::Leader {
                return;
            }
        }
        panic!("{id} cannot be elected:\n{}", self.trace.join("\n"));
    }

    /// Elects a server in a cluster without a leader, and drops all messages in flight, including
    /// its first `AppendEntries`.
    pub fn elect_without_append(&mut self, id: NodeId) {
        self.campaign(id);
        while self.raft(id).role() != Role::Leader {
            assert!(!self.network.is_empty(), "{id} cannot be elected");
            self.deliver(0);
        }
        self.network.clear();
    }

    pub fn propose(&mut self, id: NodeId, command: &str) -> Option<EntryId> {
        self.act(id, |node| node.propose(command))
    }

    /// Tells the safety checker that a read is about to arrive at a server.
    pub fn begin_read(&mut self, id: NodeId, read: u64) {
        let term = self.node(id).raft.as_ref().map_or(0, Raft::term);
        self.safety.begin_read(ReadId(read), term, self.sent_count);
    }

    pub fn read(&mut self, id: NodeId, read: u64) -> bool {
        self.begin_read(id, read);
        self.event(id, |raft| raft.read(ReadId(read))).is_some_and(|result| result.is_ok())
    }

    /// Starts a read that a follower may serve too.
    pub fn read_anywhere(&mut self, id: NodeId, read: u64) {
        self.begin_read(id, read);
        let _ = self.event(id, |raft| raft.read_anywhere(ReadId(read)));
    }

    /// Takes a snapshot of all applied entries, and compacts the log.
    pub fn snapshot(&mut self, id: NodeId) {
        self.act(id, Node::snapshot);
    }

    /// Cuts a server off, both ways.
    pub fn isolate(&mut self, id: NodeId) {
        for other in self.nodes.keys().filter(|other| **other != id) {
            self.cut.insert((id, *other));
            self.cut.insert((*other, id));
        }
    }

    /// Checks that a leader has committed its whole log within five election timeouts. A majority
    /// of the servers must be running and connected.
    pub fn expect_progress(&mut self) {
        self.run(5 * self.options.election_ticks.end);
        let is_done = |raft: &Raft| raft.committed() == raft.last().index;
        if !self.leaders().into_iter().any(|id| is_done(self.raft(id))) {
            let how = "a majority is connected, but commits nothing in five election timeouts";
            self.safety.violate("Liveness", how.into());
        }
    }

    pub fn leaders(&self) -> Vec<NodeId> {
        let leads =
            |node: &Node| node.raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader);
        self.nodes.iter().filter(|(_, node)| leads(node)).map(|(id, _)| *id).collect()
    }

    pub fn term(&self, id: NodeId) -> Term {
        self.raft(id).term()
    }
}
