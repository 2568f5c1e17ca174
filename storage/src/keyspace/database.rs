//! The keys and their deadlines, kept in step.
//!
//! This is where the time in the log decides. A key is dead from the moment an entry moves that
//! time to its deadline: no command sees it any more. Giving its memory back is another matter, and
//! takes at most [`REMOVED_MAX`] keys at each entry, in the order of their deadlines: the death of
//! a million keys at once stalls nobody.

use std::any::Any;
use std::collections::BTreeSet;

use bytes::BytesMut;

use super::changes::Changes;
use super::cluster_state::ClusterState;
use super::collection::Kind;
use super::item::{Item, Written};
use super::store::Store;
use crate::types::Index;

/// The most dead keys that one entry removes.
pub(super) const REMOVED_MAX: usize = 1024;

/// The keys, and those with a deadline again in the order in which they die.
#[derive(Debug, Default)]
pub(super) struct Database {
    store: Store,
    /// Exactly the (deadline, key) pairs of the store.
    deadlines: Deadlines,
    /// How many of them are lent, and the first.
    lent: (usize, Option<u64>),
    /// What is gone for every reader, but not from memory.
    garbage: Vec<Garbage>,
    changes: Changes,
    cluster: ClusterState,
}

/// Something large whose only use is to be dropped, where it holds nobody up.
pub type Garbage = Box<dyn Any + Send>;

/// Keys in the order in which they die.
type Deadlines = BTreeSet<(u64, Box<[u8]>)>;

impl Database {
    /// Returns the keys.
    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn cluster(&self) -> &ClusterState {
        &self.cluster
    }

    pub(super) fn cluster_mut(&mut self) -> &mut ClusterState {
        &mut self.cluster
    }

    /// Returns how often commands have changed keys.
    pub(super) fn changed(&self) -> u64 {
        self.changes.count()
    }

    /// Returns what keeps account of changed keys.
    pub(super) fn changes(&mut self) -> &mut Changes {
        &mut self.changes
    }

    /// Returns how many keys have a deadline.
    pub(super) fn expiring(&self) -> usize {
        self.deadlines.len() + self.lent.0
    }

    /// Lends all that changes the keys, and keeps those to be read.
    pub(super) fn lend(&mut self) -> Self {
        let next = self.next_deadline();
        let deadlines = std::mem::take(&mut self.deadlines);
        self.lent = (deadlines.len(), next);
        let (store, changes) = (self.store.clone(), self.changes.lend());
        Self { store, deadlines, changes, cluster: self.cluster.clone(), ..Self::default() }
    }

    /// Returns the first deadline.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().map(|(deadline, _)| *deadline).or(self.lent.1)
    }

    /// Writes a key, whatever there was before.
    pub(super) fn put(&mut self, key: &[u8], written: Written<'_>) {
        let replaced = self.store.put(key, written);
        if let Some(large) = replaced.large {
            self.garbage.push(Box::new(large));
        }
        self.changes.note(key);
        change_deadline(&mut self.deadlines, key, replaced.deadline, written.deadline);
    }

    /// Changes the bytes of a string, if the key is there.
    pub(super) fn edit_str(
        &mut self,
        key: &[u8],
        version: Index,
        change: impl FnOnce(&mut BytesMut),
    ) {
        if self.store.edit_str(key, version, change) {
            self.changes.note(key);
        }
    }

    /// Changes the entries of a key's value, if the key is there. It must be of that type. `change`
    /// says whether it has changed anything; a value that has no entries left goes.
    pub(super) fn edit_kind<T: Kind, R>(
        &mut self,
        key: &[u8],
        version: Index,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Option<R> {
        let change = |value: &mut T| {
            let (result, has_changed) = change(value);
            ((result, has_changed, value.is_gone()), has_changed)
        };
        let (result, has_changed, is_gone) = self.store.edit_kind(key, version, change)?;
        if is_gone {
            self.remove(key);
        } else if has_changed {
            self.changes.note(key);
        }
        Some(result)
    }

    /// Sets or clears a key's deadline, if the key is there.
    pub(super) fn set_deadline(&mut self, key: &[u8], deadline: Option<u64>) {
        if let Some(replaced) = self.store.set_deadline(key, deadline) {
            self.changes.note(key);
            change_deadline(&mut self.deadlines, key, replaced, deadline);
        }
    }

    /// Removes a key, and returns what there was.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let item = self.store.remove(key)?;
        if let Some(large) = item.large() {
            self.garbage.push(Box::new(large));
        }
        self.changes.note(key);
        if let Some(deadline) = item.deadline() {
            let is_known = self.deadlines.remove(&(deadline, key.into()));
            assert!(is_known, "every deadline of the store is among the deadlines");
        }
        Some(item)
    }

    /// Removes keys that are dead at a time, the longest dead first, up to a fixed number.
    pub(super) fn remove_dead(&mut self, now: u64) {
        for _ in 0..REMOVED_MAX {
            let Some(first) = self.deadlines.first() else { return };
            if first.0 > now {
                return;
            }
            let Some((_, key)) = self.deadlines.pop_first() else { return };
            self.changes.note_death(&key);
            let removed = self.store.remove(&key);
            let removed = removed.expect("every deadline belongs to a key of the store");
            if let Some(large) = removed.large() {
                self.garbage.push(Box::new(large));
            }
        }
    }

    /// Removes every key that has expired at `now`, and moves the other deadlines back by
    /// `back_ms`, which is at most `now`.
    pub(super) fn shift_deadlines(&mut self, now: u64, back_ms: u64) {
        while self.deadlines.first().is_some_and(|(deadline, _)| *deadline <= now) {
            self.remove_dead(now);
        }
        for (deadline, key) in std::mem::take(&mut self.deadlines) {
            self.store.set_deadline(&key, Some(deadline - back_ms));
            self.deadlines.insert((deadline - back_ms, key));
        }
        self.changes.note_all();
    }

    /// Removes all keys at once. They wait in the garbage to be dropped where it hurts nobody.
    pub(super) fn clear(&mut self) {
        self.changes.note_flush(self.store.len());
        let store = std::mem::take(&mut self.store);
        let deadlines = std::mem::take(&mut self.deadlines);
        if store.len() > 0 {
            self.garbage.push(Box::new((store, deadlines)));
        }
    }

    /// Takes something to be dropped.
    pub(super) fn take_garbage(&mut self) -> Option<Garbage> {
        self.garbage.pop()
    }
}

fn change_deadline(deadlines: &mut Deadlines, key: &[u8], old: Option<u64>, new: Option<u64>) {
    if old == new {
        return;
    }
    let mut key: Box<[u8]> = key.into();
    if let Some(old) = old {
        let pair = deadlines.take(&(old, key));
        key = pair.expect("every deadline of the store is among the deadlines").1;
    }
    if let Some(new) = new {
        deadlines.insert((new, key));
    }
}
