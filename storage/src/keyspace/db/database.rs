//! The mutable database: keeps the key trie, the expiry index and the change record consistent.
//!
//! A key is invisible from the moment log time reaches its deadline. Its memory is freed
//! separately: each log entry removes at most [`REMOVED_MAX`] expired keys, earliest first, so a
//! mass expiry does not stall the node.

use std::any::Any;

use bytes::BytesMut;

use super::changes::Changes;
use super::cluster_state::ClusterState;
use super::deadlines::Deadlines;
use super::item::{Item, Written};
use super::trie::Store;
use crate::keyspace::values::collection::Kind;
use crate::types::Index;

/// The most expired keys that one entry removes.
pub(crate) const REMOVED_MAX: usize = 1024;

/// The keys, their expiry index and the cluster state.
#[derive(Debug, Default)]
pub(crate) struct Database {
    store: Store,
    deadlines: Deadlines,
    /// The length and first deadline of the expiry index, while a worker thread has it.
    offloaded_deadlines: (usize, Option<u64>),
    /// What is gone for every reader, but not from memory.
    garbage: Vec<Garbage>,
    /// Whether the current entry runs on a worker thread, which can free large values itself.
    is_offloaded: bool,
    changes: Changes,
    cluster: ClusterState,
}

/// Something large whose only use is to be dropped, where it holds nobody up.
pub type Garbage = Box<dyn Any + Send>;

/// The state that [`Database::roll_back`] restores.
#[derive(Debug)]
pub(crate) struct Savepoint {
    store: Store,
    changed: u64,
}

impl Database {
    /// Returns the keys.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn cluster(&self) -> &ClusterState {
        &self.cluster
    }

    pub(crate) fn cluster_mut(&mut self) -> &mut ClusterState {
        &mut self.cluster
    }

    /// Returns how often commands have changed keys.
    pub(crate) fn changed(&self) -> u64 {
        self.changes.count()
    }

    /// Returns what keeps account of changed keys.
    pub(crate) fn changes(&mut self) -> &mut Changes {
        &mut self.changes
    }

    /// Returns how many keys have a deadline.
    pub(crate) fn expiring(&self) -> usize {
        self.deadlines.len() + self.offloaded_deadlines.0
    }

    /// Returns a writable copy for a worker thread. It takes the expiry index along.
    pub(crate) fn offload(&mut self) -> Self {
        let next = self.next_deadline();
        let deadlines = std::mem::take(&mut self.deadlines);
        self.offloaded_deadlines = (deadlines.len(), next);
        let (store, changes) = (self.store.clone(), self.changes.offload());
        let cluster = self.cluster.clone();
        Self { store, deadlines, changes, cluster, is_offloaded: true, ..Self::default() }
    }

    pub(crate) fn end_entry(&mut self) {
        self.is_offloaded = false;
    }

    /// Frees a large value off the event loop. A worker thread frees it at once: a pipeline that
    /// overwrites one key many times must not hold every version.
    fn discard(&mut self, large: impl Any + Send) {
        if !self.is_offloaded {
            self.garbage.push(Box::new(large));
        }
    }

    /// Starts changes that end in a commit or a rollback. Savepoints do not nest.
    pub(crate) fn savepoint(&mut self) -> Savepoint {
        self.deadlines.begin();
        Savepoint { store: self.store.clone(), changed: self.changes.count() }
    }

    pub(crate) fn commit(&mut self, savepoint: Savepoint) {
        let undo = self.deadlines.commit();
        // After FLUSHALL the savepoint holds the only reference to the old keys.
        if self.changes.count() - savepoint.changed > REMOVED_MAX as u64 {
            self.discard((savepoint, undo));
        }
    }

    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        self.deadlines.roll_back();
        self.changes.rewind(savepoint.changed);
        // Freed here, so that a pipeline of refused commands holds one result at a time.
        self.store = savepoint.store;
    }

    /// Returns the first deadline.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().or(self.offloaded_deadlines.1)
    }

    /// Writes a key, whatever there was before.
    pub(crate) fn put(&mut self, key: &[u8], written: Written<'_>) {
        let replaced = self.store.put(key, written);
        if let Some(large) = replaced.large {
            self.discard(large);
        }
        self.changes.note(key);
        self.deadlines.change(key, replaced.deadline, written.deadline);
    }

    /// Changes the bytes of a string, if the key is there.
    pub(crate) fn edit_str(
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
    pub(crate) fn edit_kind<T: Kind, R>(
        &mut self,
        key: &[u8],
        version: Index,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Option<R> {
        let change = |value: &mut T| {
            let (result, has_changed) = change(value);
            ((result, has_changed, value.should_delete()), has_changed)
        };
        let (result, has_changed, should_delete) = self.store.edit_kind(key, version, change)?;
        if should_delete {
            self.remove(key);
        } else if has_changed {
            self.changes.note(key);
        }
        Some(result)
    }

    /// Sets or clears a key's deadline, if the key is there.
    pub(crate) fn set_deadline(&mut self, key: &[u8], deadline: Option<u64>) {
        if let Some(replaced) = self.store.set_deadline(key, deadline) {
            self.changes.note(key);
            self.deadlines.change(key, replaced, deadline);
        }
    }

    /// Removes a key, and returns what there was.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let item = self.store.remove(key)?;
        if let Some(large) = item.large() {
            self.discard(large);
        }
        self.changes.note(key);
        self.deadlines.change(key, item.deadline(), None);
        Some(item)
    }

    /// Removes up to [`REMOVED_MAX`] expired keys, earliest first.
    pub(crate) fn remove_expired(&mut self, now: u64) {
        for _ in 0..REMOVED_MAX {
            let Some(key) = self.deadlines.pop_expired(now) else { return };
            self.changes.note_expiry(&key);
            let removed = self.store.remove(&key);
            let removed = removed.expect("every deadline belongs to a key of the store");
            if let Some(large) = removed.large() {
                self.discard(large);
            }
        }
    }

    /// Removes every key that has expired at `now`, and moves the other deadlines back by
    /// `back_ms`, which is at most `now`.
    pub(crate) fn shift_deadlines(&mut self, now: u64, back_ms: u64) {
        while self.deadlines.first().is_some_and(|deadline| deadline <= now) {
            self.remove_expired(now);
        }
        for (deadline, key) in self.deadlines.clear() {
            self.store.set_deadline(&key, Some(deadline - back_ms));
            self.deadlines.change(&key, None, Some(deadline - back_ms));
        }
        self.changes.note_all();
    }

    /// Removes all keys at once. They wait in the garbage to be dropped where it hurts nobody.
    pub(crate) fn clear(&mut self) {
        self.changes.note_flush(self.store.len());
        let store = std::mem::take(&mut self.store);
        let deadlines = self.deadlines.clear();
        if store.len() > 0 {
            self.discard((store, deadlines));
        }
    }

    /// Takes something to be dropped.
    pub(crate) fn take_garbage(&mut self) -> Option<Garbage> {
        self.garbage.pop()
    }
}
