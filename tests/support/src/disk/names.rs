//! Simulated directory: its visible and its durable entries.

use std::collections::BTreeMap;

use super::Survival;
use crate::random::Random;

/// A change to the entries of a directory.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Link(String, u64),
    Unlink(String),
    /// An atomic rename within the directory.
    Rename {
        from: String,
        to: String,
        node: u64,
    },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Dir {
    current: BTreeMap<String, u64>,
    durable: BTreeMap<String, u64>,
    /// The unsynced changes, in order. Applied to `durable`, they give `current`.
    pending: Vec<Change>,
}

fn apply(names: &mut BTreeMap<String, u64>, change: &Change) {
    match change {
        Change::Link(name, node) => {
            names.insert(name.clone(), *node);
        }
        Change::Unlink(name) => {
            names.remove(name);
        }
        Change::Rename { from, to, node } => {
            names.remove(from);
            names.insert(to.clone(), *node);
        }
    }
}

impl Dir {
    pub(super) fn get(&self, name: &str) -> Option<u64> {
        self.current.get(name).copied()
    }

    pub(super) fn names(&self) -> impl DoubleEndedIterator<Item = (&String, u64)> {
        self.current.iter().map(|(name, node)| (name, *node))
    }

    pub(super) fn durable(&self) -> impl Iterator<Item = (&String, u64)> {
        self.durable.iter().map(|(name, node)| (name, *node))
    }

    pub(super) fn change(&mut self, change: Change) {
        apply(&mut self.current, &change);
        self.pending.push(change);
    }

    /// Removes a name from both the visible and the durable entries.
    pub(super) fn lose(&mut self, name: &str) {
        self.current.remove(name);
        self.durable.remove(name);
    }

    /// Makes all changes durable. Returns whether any of them removed a name, which may free a
    /// file.
    pub(super) fn sync(&mut self) -> bool {
        let removed = self.pending.iter().any(|change| !matches!(change, Change::Link(..)));
        self.sync_first(self.pending.len());
        removed
    }

    /// Performs a failed or interrupted sync: a random prefix of the changes becomes durable. The
    /// others stay pending, because a file system with a failed journal accepts no more changes; it
    /// does not drop some and continue.
    pub(super) fn sync_partly(&mut self, random: &mut Random) {
        self.sync_first(random.below(self.pending.len() + 1));
    }

    fn sync_first(&mut self, count: usize) {
        for change in self.pending.drain(..count) {
            apply(&mut self.durable, &change);
        }
    }

    pub(super) fn crash(&mut self, survival: Survival, random: &mut Random) {
        match survival {
            Survival::KeepAll => return,
            Survival::LoseAll => {}
            Survival::Random => self.sync_partly(random),
        }
        self.pending.clear();
        self.current = self.durable.clone();
    }

    /// Returns the inodes that a current name, a durable name or a pending change refers to.
    pub(super) fn mentioned(&self) -> impl Iterator<Item = u64> {
        let pending = self.pending.iter().filter_map(|change| match change {
            Change::Link(_, node) | Change::Rename { node, .. } => Some(*node),
            Change::Unlink(_) => None,
        });
        self.current.values().chain(self.durable.values()).copied().chain(pending)
    }
}
