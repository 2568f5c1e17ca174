//! In-memory Raft harness: servers, a network and disks that a test drives step by step.
//!
//! A message stays in the network until the test delivers or drops it. Writes are synced at once
//! unless the test defers that, and a crash loses unsynced writes. The state machine is the list of
//! applied commands.
//!
//! Every event is recorded in [`Cluster::trace`] and checked against the safety properties of
//! Figure 3.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

pub mod disk;
pub mod notation;
pub mod safety;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raftkv_raft::{Envelope, Message, Options, Raft, ReadId, Ready, Recovered, Role};
use raftkv_types::{Configuration, Entry, EntryId, Index, NodeId, Payload, Term};

use disk::{Disk, Image, Pending};
use safety::Safety;

/// Returns a server's id.
pub fn id(name: &str) -> NodeId {
    name.parse().expect("invalid node id")
}

/// One server with its disk. Crashed if there is no `raft`.
pub struct Node {
    pub raft: Option<Raft>,
    pub disk: Disk,
    /// The log and the rest of the disk as they will be when everything is synced.
    pub image: Image,
    /// The state machine: all commands that were applied, and the last index of them.
    pub state: Vec<String>,
    pub applied: Index,
    /// What its clock shows. It goes on with each tick, and by [`Cluster::wait`].
    now_us: u64,
    starts: u64,
}

/// Some servers and what lies between them.
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, Node>,
    /// What is on the way, oldest first.
    pub network: Vec<Envelope>,
    /// One-way links that lose everything.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    pub options: Options,
    pub configuration: Configuration,
    pub sync_at_once: bool,
    /// The servers that sync only on request, even with `sync_at_once`.
    pub slow_disks: BTreeSet<NodeId>,
    /// The servers that start with [`Raft::with_disk_loss_detection`].
    pub detecting: BTreeSet<NodeId>,
    /// What has happened, if anybody wants to read it.
    pub trace: Vec<String>,
    pub traced: bool,
    /// How much has happened.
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
            network: Vec::new(),
            cut: BTreeSet::new(),
            options,
            configuration,
            sync_at_once: true,
            slow_disks: BTreeSet::new(),
            detecting: BTreeSet::new(),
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

    /// Starts a new cluster of so many voters, `n1`, `n2`, … .
    pub fn voters(count: usize) -> Self {
        let voters = (1..=count).map(|number| id(&format!("n{number}")));
        Self::new(Configuration::bootstrap(voters), Options::default(), 1)
    }

    /// Starts a server from a disk with this on it, instead of what it had.
    pub fn recover(&mut self, id: NodeId, recovered: Recovered) {
        let image = Image::new(recovered);
        let node = Node {
            raft: None,
            disk: Disk { durable: image.clone(), pending: Vec::new() },
            image,
            state: Vec::new(),
            applied: 0,
            // No two clocks show the same.
            now_us: self.nodes.len() as u64 * 7_000_000,
            starts: 0,
        };
        self.nodes.insert(id, node);
        self.restart(id);
    }

    /// Restarts a server with disk loss detection, which it keeps from now on.
    pub fn detect_disk_loss(&mut self, id: NodeId) {
        self.detecting.insert(id);
        self.restart(id);
    }

    pub fn crash(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        node.raft = None;
        node.disk.pending.clear();
        node.disk.durable.restart();
        node.image = node.disk.durable.clone();
    }

    pub fn restart(&mut self, id: NodeId) {
        self.crash(id);
        let (options, bootstrap) = (self.options.clone(), self.configuration.clone());
        let number = self.nodes.keys().take_while(|other| **other < id).count() as u64;
        let (seed, detects) = (self.seed, self.detecting.contains(&id));
        let node = self.node_mut(id);
        node.starts += 1;
        // Before anything can be promised that a crash must not make forgotten.
        let recovered = node.disk.durable.start(options.lease_grant_us());
        let snapshot = recovered.snapshot.as_ref().map(|meta| meta.last).unwrap_or_default();
        let seed = seed * 10_000 + node.starts * 100 + number;
        let raft = Raft::new(id, options, bootstrap, recovered, seed);
        node.raft = Some(if detects { raft.with_disk_loss_detection() } else { raft });
        node.applied = snapshot.index;
        let state = self.safety.state_at(snapshot);
        self.node_mut(id).state = state;
        self.turn(id);
    }

    pub fn node(&self, id: NodeId) -> &Node {
        self.nodes.get(&id).expect("the node exists")
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    /// Returns a server that runs.
    pub fn raft(&self, id: NodeId) -> &Raft {
        self.node(id).raft.as_ref().expect("the node runs")
    }

    /// Lets a server take in something, if it runs, without ending its turn.
    pub fn with<T>(&mut self, id: NodeId, event: impl FnOnce(&mut Raft) -> T) -> Option<T> {
        let node = self.node_mut(id);
        let raft = node.raft.as_mut()?;
        let before = (raft.role(), raft.term());
        let result = event(raft);
        let after = (raft.role(), raft.term());
        if before != after {
            let (role, term) = after;
            self.note(|| notation::role(id, term, role));
            if role == Role::Leader {
                self.safety.elected(id, term, &self.nodes[&id].image);
            }
        }
        Some(result)
    }

    /// Lets a server take in something, and ends its turn.
    pub fn event<T>(&mut self, id: NodeId, event: impl FnOnce(&mut Raft) -> T) -> Option<T> {
        let result = self.with(id, event);
        self.turn(id);
        result
    }

    /// Ends a server's turn: does with its effects what the process around it would.
    pub fn turn(&mut self, id: NodeId) {
        let Some(ready) = self.with(id, Raft::ready) else { return };
        let Ready { messages, write, promises, committed, reads, refused, leased } = ready;
        messages.into_iter().for_each(|envelope| self.send(envelope));
        let (role, term) = (self.raft(id).role(), self.raft(id).term());
        self.safety.writes(id, role, &write, &self.nodes[&id].image);
        let written = !write.entries.is_empty() || write.snapshot.is_some();
        self.node_mut(id).image.write(&write);
        if written {
            self.safety.log_matching(&self.nodes);
        }
        if let Some(meta) = &write.snapshot {
            let state = self.safety.state_at(meta.last);
            let node = self.node_mut(id);
            node.state = state;
            node.applied = meta.last.index;
            self.note(|| format!("{id} installs snapshot {}", meta.last));
        }
        if !write.is_empty() || !promises.is_empty() {
            self.node_mut(id).disk.pending.push(Pending { write, promises });
        }
        for entry in committed {
            self.apply(id, &entry);
        }
        for read in reads {
            self.serve(id, term, read, "");
        }
        for read in leased {
            self.serve(id, term, read, " on its lease");
        }
        for read in refused {
            self.note(|| format!("{id}@{term} leaves #{} to the leader", read.0));
        }
        let node = self.node(id);
        let is_fast = self.sync_at_once && !self.slow_disks.contains(&id);
        if is_fast || node.disk.pending.iter().all(|pending| pending.write.is_empty()) {
            self.sync(id);
        }
    }

    fn serve(&mut self, id: NodeId, term: Term, read: ReadId, how: &str) {
        let node = &self.nodes[&id];
        let applied = node.applied;
        self.safety.read(id, read, applied);
        self.served.insert(read);
        let last = node.state.last().cloned().unwrap_or("nothing".to_owned());
        self.note(|| format!("{id}@{term} reads #{} = {last}{how} (applied {applied})", read.0));
    }

    /// Lets time pass by a server's clock and nothing else happen to it: its process stands still.
    pub fn wait(&mut self, id: NodeId, us: u64) {
        let node = self.node_mut(id);
        node.now_us += us;
        let now_us = node.now_us;
        self.with(id, |raft| raft.set_now(now_us));
    }

    fn apply(&mut self, id: NodeId, entry: &Entry) {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        self.safety.applied(id, entry, node.applied);
        node.applied = entry.id.index;
        if let Payload::Command(command) = &entry.payload {
            node.state.push(String::from_utf8_lossy(command).into_owned());
        }
        self.note(|| format!("{id} applies {}", notation::entry(entry)));
    }

    /// Makes everything durable that a server has written so far, and lets go of what waited for
    /// it.
    pub fn sync(&mut self, id: NodeId) {
        let pending = std::mem::take(&mut self.node_mut(id).disk.pending);
        let mut own = Vec::new();
        for Pending { write, promises } in pending {
            if promises.iter().any(Envelope::is_recovery_mark) {
                self.node_mut(id).disk.durable.recovered.is_recovering = true;
                self.note(|| format!("{id} syncs recovering"));
            }
            self.node_mut(id).disk.durable.write(&write);
            if !write.is_empty() {
                self.note(|| notation::write(id, &write));
            }
            let last = write.entries.last().map(|entry| entry.id);
            if let Some(last) = last.or(write.snapshot.map(|meta| meta.last)) {
                self.with(id, |raft| raft.persisted(last));
                own.push(None);
            }
            for promise in promises {
                if promise.to == id {
                    own.push(Some(promise));
                } else {
                    self.send(promise);
                }
            }
        }
        if !own.is_empty() {
            for envelope in own.into_iter().flatten() {
                self.with(id, |raft| raft.step(envelope));
            }
            self.turn(id);
        }
    }

    fn send(&mut self, envelope: Envelope) {
        self.note(|| notation::envelope(&envelope));
        self.network.push(envelope);
    }

    pub fn note(&mut self, line: impl FnOnce() -> String) {
        self.events += 1;
        if self.traced {
            self.trace.push(line());
        }
    }

    /// Delivers the message at this place of the network, or loses it if the link is cut or nobody
    /// listens.
    pub fn deliver(&mut self, at: usize) {
        let envelope = self.network.remove(at);
        let running = self.nodes.get(&envelope.to).is_some_and(|node| node.raft.is_some());
        if running && !self.cut.contains(&(envelope.from, envelope.to)) {
            self.bring(envelope);
        } else {
            self.lose(envelope);
        }
    }

    /// Brings a message to its addressee. Of a snapshot it brings the bytes, and tells the sender.
    pub fn bring(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        if matches!(envelope.message, Message::InstallSnapshot { .. }) {
            self.event(from, |raft| raft.report_snapshot(to, true));
        }
        self.event(to, |raft| raft.step(envelope));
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

    /// Delivers everything, and what comes of it, until nothing is on the way.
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
        self.wait(id, self.options.tick_us);
        self.event(id, Raft::tick);
        let applied = self.node(id).applied;
        if self.with(id, |raft| drop(raft.trim(applied))).is_some()
            && self.raft(id).wants_snapshot()
        {
            self.snapshot(id);
        }
    }

    /// Lets all servers tick, and delivers everything each time.
    pub fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.tick(id);
            }
            self.stabilize();
        }
    }

    /// Lets a server tick until it speaks up.
    pub fn campaign(&mut self, id: NodeId) {
        let before = self.events;
        for _ in 0..self.options.election_ticks.end {
            self.tick(id);
            if self.events > before {
                return;
            }
        }
    }

    /// Lets every follower wait for so long that it would help to replace its leader. Should one
    /// campaign, nobody hears.
    pub fn forget_leader(&mut self) {
        let follows =
            |node: &Node| node.raft.as_ref().is_some_and(|raft| raft.role() == Role::Follower);
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            for _ in 0..self.options.election_ticks.start {
                if follows(self.node(id)) {
                    self.wait(id, self.options.tick_us);
                    self.with(id, Raft::tick);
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

    /// Elects a server, whatever it takes, and lets everything come to rest.
    pub fn elect(&mut self, id: NodeId) {
        for other in self.leaders() {
            // Nobody answers while so much time passes, so it gives up.
            (0..self.options.election_ticks.start).for_each(|_| {
                self.wait(other, self.options.tick_us);
                self.with(other, Raft::tick);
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

    /// Elects a server of a cluster in which nobody leads, and loses what it then sends.
    pub fn elect_without_append(&mut self, id: NodeId) {
        self.campaign(id);
        while self.raft(id).role() != Role::Leader {
            assert!(!self.network.is_empty(), "{id} cannot be elected");
            self.deliver(0);
        }
        self.network.clear();
    }

    pub fn propose(&mut self, id: NodeId, command: &str) -> Option<EntryId> {
        let command = Bytes::copy_from_slice(command.as_bytes());
        self.event(id, |raft| raft.propose(command))?.ok()
    }

    pub fn read(&mut self, id: NodeId, read: u64) -> bool {
        self.safety.asked(ReadId(read));
        self.event(id, |raft| raft.read(ReadId(read))).is_some_and(|result| result.is_ok())
    }

    /// Reads wherever that is.
    pub fn read_anywhere(&mut self, id: NodeId, read: u64) {
        self.safety.asked(ReadId(read));
        let _ = self.event(id, |raft| raft.read_anywhere(ReadId(read)));
    }

    /// Takes a snapshot of everything applied, and cuts the log.
    pub fn snapshot(&mut self, id: NodeId) {
        let applied = self.node(id).applied;
        let Some(meta) = self.with(id, |raft| raft.snapshot_meta(applied)) else { return };
        let node = self.node_mut(id);
        node.disk.durable.compact(&meta);
        node.image.compact(&meta);
        self.note(|| format!("{id} takes snapshot {}", meta.last));
        self.event(id, |raft| raft.compact(meta.last));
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
