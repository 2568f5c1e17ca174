//! One Raft server with its disk and clock, and the event loop that carries out its effects.
//!
//! A node knows nothing of other nodes. It only queues [`Event`]s, so its reaction to an input
//! depends on its own state alone, and the exhaustive search can cache that reaction.

use bytes::Bytes;
use raftkv_raft::{Envelope, Options, Raft, ReadId, Ready, Recovered, Replayed, Role, Write};
use raftkv_types::{Configuration, Entry, EntryId, Index, NodeId, SnapshotMeta, Term};

use crate::disk::{Disk, Image, Pending};
use crate::rules::{Rules, Turn};
use crate::safety::Violation;

/// Something that a node has done.
#[derive(Clone, Hash)]
pub enum Event {
    Started {
        snapshot: EntryId,
    },
    Became(Role, Term),
    Sent(Envelope),
    /// It has changed its log; the change may not be durable yet.
    Wrote,
    Synced(Write),
    SyncedRecoveryMark,
    Installed(SnapshotMeta),
    TookSnapshot(SnapshotMeta),
    Applied {
        entry: Entry,
        previous: Index,
        term: Term,
    },
    Served {
        read: ReadId,
        applied: Index,
        term: Term,
        is_leased: bool,
    },
    Refused {
        read: ReadId,
        term: Term,
    },
    /// It has lost these durable entries, and perhaps its term and vote too.
    Lost {
        entries: Vec<EntryId>,
        is_wiped: bool,
    },
    Violated(Violation),
}

/// How a node is started.
#[derive(Clone)]
pub struct Launch {
    pub options: Options,
    pub founders: Configuration,
    pub seed: u64,
    /// See [`Raft::with_disk_loss_detection`].
    pub detects_disk_loss: bool,
    /// See [`Raft::with_stored_log`].
    pub has_stored_log: bool,
}

/// One server with its disk. Crashed if there is no `raft`.
#[derive(Clone, Hash)]
pub struct Node {
    pub id: NodeId,
    pub raft: Option<Raft>,
    pub disk: Disk,
    /// The disk as it will be when all pending writes are synced.
    pub image: Image,
    /// The index of the last entry that its state machine has applied.
    pub applied: Index,
    /// Whether writes become durable only by [`Node::sync`].
    pub is_slow: bool,
    /// The events that the caller has not taken yet.
    pub events: Vec<Event>,
    /// If this is set, each turn is checked against the causal rules.
    pub rules: Option<Rules>,
    /// The node's clock. Only leases use it, so it stands still without them.
    now_us: u64,
    starts: u64,
}

impl Node {
    /// Returns a node that is not running yet.
    pub fn new(id: NodeId, recovered: Recovered, now_us: u64) -> Self {
        let image = Image::new(recovered);
        let disk = Disk { durable: image.clone(), pending: Vec::new() };
        let (raft, rules, events) = (None, None, Vec::new());
        Self { id, raft, disk, image, applied: 0, is_slow: false, events, rules, now_us, starts: 0 }
    }

    pub fn raft(&self) -> &Raft {
        self.raft.as_ref().expect("the node runs")
    }

    pub fn crash(&mut self) {
        self.raft = None;
        self.disk.pending.clear();
        self.disk.durable.restart();
        self.image = self.disk.durable.clone();
    }

    /// Crashes the node and empties its disk. Unless `is_wiped`, term and vote survive, and the
    /// node knows of the loss.
    pub fn lose_log(&mut self, is_wiped: bool) {
        self.crash();
        let old = std::mem::take(&mut self.disk.durable.recovered);
        let entries = [old.base].into_iter().chain(old.entries.iter().map(|it| it.id)).collect();
        self.events.push(Event::Lost { entries, is_wiped });
        if !is_wiped {
            let new = &mut self.disk.durable.recovered;
            new.hard_state = old.hard_state;
            // The duration of its lease grants is unknown, if it has given any.
            new.pledged_us = if old.pledged_us > 0 { u64::MAX } else { 0 };
            new.is_recovering = true;
        }
        self.image = self.disk.durable.clone();
    }

    /// Crashes the node and starts it again. `position` is its place among the cluster's nodes.
    pub fn restart(&mut self, launch: &Launch, position: usize) {
        self.crash();
        self.starts += 1;
        let recovered = self.disk.durable.start(launch.options.lease_grant_us());
        let meta = recovered.snapshot.clone();
        let snapshot = meta.as_ref().map(|meta| meta.last).unwrap_or_default();
        let seed = launch.seed * 10_000 + self.starts * 100 + position as u64;
        let Launch { options, founders, .. } = launch.clone();
        let mut raft = Raft::new(self.id, options, founders, recovered, seed);
        if launch.has_stored_log {
            raft = raft.with_stored_log(Replayed::after(meta));
        }
        if launch.detects_disk_loss {
            raft = raft.with_disk_loss_detection();
        }
        (self.raft, self.applied) = (Some(raft), snapshot.index);
        self.rules.iter_mut().for_each(Rules::restart);
        self.events.push(Event::Started { snapshot });
        self.turn();
    }

    /// Passes an input to the server, if it runs, without ending its turn.
    pub fn with<T>(&mut self, input: impl FnOnce(&mut Raft) -> T) -> Option<T> {
        let raft = self.raft.as_mut()?;
        let before = (raft.role(), raft.term());
        let result = input(raft);
        if before != (raft.role(), raft.term()) {
            self.events.push(Event::Became(raft.role(), raft.term()));
        }
        Some(result)
    }

    /// Passes an input to the server, and ends its turn.
    pub fn event<T>(&mut self, input: impl FnOnce(&mut Raft) -> T) -> Option<T> {
        let result = self.with(input);
        self.turn();
        result
    }

    /// Passes a message to the server, and ends its turn.
    pub fn receive(&mut self, envelope: Envelope) {
        self.step(envelope);
        self.turn();
    }

    fn step(&mut self, envelope: Envelope) {
        if let Some((rules, raft)) = self.rules.as_mut().zip(self.raft.as_ref()) {
            rules.receive(raft, &envelope);
        }
        self.with(|raft| raft.step(envelope));
    }

    pub fn propose(&mut self, command: &str) -> Option<EntryId> {
        self.event(|raft| raft.propose(Bytes::copy_from_slice(command.as_bytes())))?.ok()
    }

    /// Ends the server's turn, and carries out its effects.
    pub fn turn(&mut self) {
        let Some(ready) = self.with(Raft::ready) else { return };
        self.write(&ready);
        let Ready { messages, write, promises, committed, reads, refused, leased } = ready;
        self.events.extend(messages.into_iter().map(Event::Sent));
        if !write.entries.is_empty() || write.snapshot.is_some() {
            self.events.push(Event::Wrote);
        }
        if let Some(meta) = &write.snapshot {
            self.applied = meta.last.index;
            self.events.push(Event::Installed(meta.clone()));
        }
        if !write.is_empty() || !promises.is_empty() {
            self.disk.pending.push(Pending { write, promises });
        }
        let term = self.raft().term();
        for entry in committed {
            let previous = std::mem::replace(&mut self.applied, entry.id.index);
            self.events.push(Event::Applied { entry, previous, term });
        }
        for (reads, is_leased) in [(reads, false), (leased, true)] {
            let served = |read| Event::Served { read, applied: self.applied, term, is_leased };
            self.events.extend(reads.into_iter().map(served));
        }
        self.events.extend(refused.into_iter().map(|read| Event::Refused { read, term }));
        if !self.is_slow || self.disk.pending.iter().all(|pending| pending.write.is_empty()) {
            self.sync(usize::MAX);
        }
    }

    /// Adds a turn's write to the image. Checks Leader Append-Only, and the causal rules.
    fn write(&mut self, ready: &Ready) {
        let (raft, write) = (self.raft.as_ref().expect("the node runs"), &ready.write);
        let leads =
            raft.role() == Role::Leader && write.snapshot.is_none() && write.hard_state.is_none();
        if let Some(first) = write.entries.first()
            && leads
            && first.id.index != self.image.last().index + 1
        {
            let how = format!("{} overwrites {}", self.id, first.id);
            self.events.push(Event::Violated(("Leader Append-Only", how)));
        }
        let before = (self.rules.is_some() && !write.is_empty()).then(|| self.image.clone());
        self.image.write(write);
        let Some(rules) = &mut self.rules else { return };
        let (before, after) = (before.as_ref().unwrap_or(&self.image), &self.image);
        let (durable, applied, now_us) = (&self.disk.durable, self.applied, self.now_us);
        let turn = Turn { raft, ready, before, after, durable, applied, now_us };
        self.events.extend(rules.check(&turn).err().map(Event::Violated));
    }

    /// Makes the oldest pending writes durable, at most `count`, and sends the messages that have
    /// waited for them.
    pub fn sync(&mut self, count: usize) {
        let pending = Vec::from_iter(self.disk.pending.drain(..count.min(self.disk.pending.len())));
        let (mut own, mut has_persisted) = (Vec::new(), false);
        for Pending { write, promises } in pending {
            if promises.iter().any(Envelope::is_recovery_mark) {
                self.disk.durable.recovered.is_recovering = true;
                self.events.push(Event::SyncedRecoveryMark);
            }
            self.disk.durable.write(&write);
            let last = write.entries.last().map(|entry| entry.id);
            let last = last.or(write.snapshot.as_ref().map(|meta| meta.last));
            if !write.is_empty() {
                self.events.push(Event::Synced(write));
            }
            if let Some(last) = last {
                self.with(|raft| raft.persisted(last));
                has_persisted = true;
            }
            for promise in promises {
                if promise.to == self.id {
                    own.push(promise);
                } else {
                    self.events.push(Event::Sent(promise));
                }
            }
        }
        if has_persisted || !own.is_empty() {
            own.into_iter().for_each(|envelope| self.step(envelope));
            self.turn();
        }
    }

    /// Advances the clock without a tick, as if the process were paused.
    pub fn wait(&mut self, us: u64) {
        if let Some(raft) = self.raft.as_mut().filter(|raft| raft.options().lease_reads) {
            self.now_us += us;
            raft.set_now(self.now_us);
        }
    }

    /// Advances the clock by one tick and delivers the tick, without ending the turn.
    pub fn begin_tick(&mut self) {
        let Some(raft) = &self.raft else { return };
        self.wait(raft.options().tick_us);
        self.rules.iter_mut().for_each(Rules::tick);
        self.with(Raft::tick);
    }

    /// Delivers a tick, then evicts entries and takes a snapshot if the server asks for that.
    pub fn tick(&mut self) {
        self.begin_tick();
        self.turn();
        let applied = self.applied;
        if self.with(|raft| raft.trim(applied)).is_some() && self.raft().wants_snapshot() {
            self.snapshot();
        }
    }

    /// Performs the reads of evicted entries that the server has asked for.
    pub fn read_log(&mut self) {
        for read in self.with(Raft::take_log_reads).unwrap_or_default() {
            let stored = self.disk.durable.recovered.entries.iter();
            let wanted = stored.filter(|it| (read.from..=read.through).contains(&it.id.index));
            let entries = wanted.cloned().collect();
            self.event(|raft| raft.finish_log_read(read, entries));
        }
    }

    /// Takes a snapshot of all applied entries, and compacts the log.
    pub fn snapshot(&mut self) {
        let applied = self.applied;
        let Some(meta) = self.with(|raft| raft.snapshot_meta(applied)) else { return };
        self.disk.durable.compact(&meta);
        self.image.compact(&meta);
        let last = meta.last;
        self.events.push(Event::TookSnapshot(meta));
        self.event(|raft| raft.compact(last));
    }
}
