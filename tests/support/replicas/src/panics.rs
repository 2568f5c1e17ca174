//! Planted panics, and the reloads and snapshots with which a replica gets past one.

use std::cell::Cell;
use std::path::Path;

use raftkv_raft::{Envelope, Message};
use raftkv_replica::persist::state::State;
use raftkv_replica::{Input, Reload, ReloadError};
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::panics::{self, Point};
use raftkv_storage::types::{Entry, NodeId};

use crate::{Cluster, Shorthands};

thread_local! {
    static HAS_BUG: Cell<bool> = const { Cell::new(false) };
    /// A command that panics with any arguments, on the nodes with the bug.
    static BUGGY_COMMAND: Cell<&'static str> = const { Cell::new("") };
    static PANICS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

fn panic_at_marker(point: Point, command: &str, args: &[&[u8]]) {
    let marker = || format!("panic:{point:?}").to_lowercase().into_bytes();
    let is_marked = || args.first() == Some(&&marker()[..]) || command == BUGGY_COMMAND.get();
    if HAS_BUG.get() && is_marked() && PANICS_LEFT.get() > 0 {
        PANICS_LEFT.set(PANICS_LEFT.get() - 1);
        panic!("planted");
    }
}

impl Cluster {
    /// Makes every call of a command panic on the nodes with the bug, in this thread's clusters.
    pub fn break_command(name: &'static str) {
        BUGGY_COMMAND.set(name);
    }

    /// Makes the bug disappear after so many further panics, in this thread's clusters.
    pub fn limit_panics(count: usize) {
        PANICS_LEFT.set(count);
    }

    /// Switches the bug on or off for the node whose code is about to run.
    pub(crate) fn enter(&self, id: NodeId) {
        if !self.buggy.is_empty() {
            panics::set_probe(panic_at_marker);
        }
        HAS_BUG.set(self.buggy.contains(&id));
    }

    /// Rebuilds a node's keyspace from its snapshot and the entries that it has written.
    pub fn reload(&mut self, id: NodeId, job: Reload) {
        *self.reloads.entry(id).or_default() += 1;
        let mut log: Vec<&Entry> = Vec::new();
        for entry in &self.logs[&id] {
            log.retain(|earlier| earlier.id.index < entry.id.index);
            log.push(entry);
        }
        let mut state = match self.snapshots.get(&id) {
            Some((meta, bytes)) => State::new(load(bytes), Some(meta.clone())),
            None => State::new(Keyspace::default(), None),
        };
        let (range, place) = (state.last.index + 1..=job.through.index, Path::new("log").into());
        let mut entries = log.iter().filter(|entry| range.contains(&entry.id.index));
        let applied = entries.try_for_each(|entry| state.apply(entry, &job.skips, &place));
        let result = applied.map(|()| state.keyspace).map_err(|_| ReloadError::Unreachable);
        self.replica(id).handle(Input::Reloaded(Box::new(job.finish(result))));
    }

    pub(crate) fn take_wanted_snapshot(&mut self, id: NodeId) {
        let replica = self.replicas.get_mut(&id).unwrap();
        if self.sends_snapshots && replica.wants_snapshot() && replica.can_snapshot() {
            let ((meta, view), mut bytes) = (replica.snapshot(), Vec::new());
            view.write_to(&mut bytes).unwrap();
            replica.handle(Input::SnapshotTaken(meta.last));
            self.snapshots.insert(id, (meta, bytes));
        }
    }

    pub(crate) fn deliver(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        match (&envelope.message, self.snapshots.get(&from)) {
            (Message::InstallSnapshot { .. }, Some((meta, bytes))) => {
                let message = Message::InstallSnapshot { meta: meta.clone() };
                let input =
                    Input::SnapshotReceived(Envelope { message, ..envelope }, load(bytes).into());
                self.replica(to).handle(input);
                self.replica(from).handle(Input::SnapshotSent(to, true));
            }
            _ => self.replica(to).step(envelope),
        }
    }
}

fn load(mut bytes: &[u8]) -> Keyspace {
    Keyspace::read_from(&mut bytes).unwrap()
}
