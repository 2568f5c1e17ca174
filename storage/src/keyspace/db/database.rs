//! The mutable database: keeps the key trie and its indexes consistent, and reports each change.
//!
//! A key or hash field is invisible from the moment log time reaches its deadline. Its memory is
//! freed separately: each log entry removes at most [`REMOVED_MAX`] expired keys and fields,
//! earliest first, so a mass expiry does not stall the node.

use std::any::Any;

use super::audit::{AuditTrail, Flushed};
use super::change_recorder::{self, ChangeRecorder};
use super::cluster_state::ClusterState;
use super::defragment::{Cursor, Progress};
use super::item::{Item, Written};
use super::key_id::KeyId;
use super::settings::StoredSettings;
use super::tables::Tables;
use super::touches::Touch;
use super::trie::Replaced;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::hash;
use crate::keyspace::search::catalog::Listing;
use crate::keyspace::values::collection::Kind;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::value::Value;
use crate::types::Index;

/// The most expired keys and hash fields that one entry removes.
pub(crate) const REMOVED_MAX: usize = 1024;
/// An expired key counts as one more for each this many bytes that it frees in search indexes.
const INDEX_BYTES_PER_KEY: u64 = 256;
/// SWAPDB records a WATCH touch for each key of a database that has at most this many keys.
pub(crate) const SWAPPED_KEYS_MAX: usize = 1024;
/// The most bytes of collections that one entry frees on the event loop.
const FREED_BYTES_MAX: usize = 4 << 20;

/// The keys, their expiry index and the cluster state.
#[derive(Debug, Default)]
pub(crate) struct Database {
    tables: Tables,
    /// Large deleted values, to be freed off the event loop.
    garbage: Vec<Garbage>,
    /// The size of the collections that the current entry has removed.
    freed_bytes: usize,
    /// Whether the current entry runs on a worker thread, which can free large values itself.
    is_offloaded: bool,
    /// Whether this is a fork that will be discarded.
    is_speculative: bool,
    /// Whether this fork has patched a shared string, which the keyspace then cannot edit in place.
    pub(crate) has_patches: bool,
    pub(crate) recorder: ChangeRecorder,
    cluster: ClusterState,
}

/// A large deleted value, to be freed off the event loop.
pub type Garbage = Box<dyn Any + Send>;

/// The state that [`Database::roll_back`] restores.
#[derive(Debug)]
pub(crate) struct Savepoint {
    tables: Tables,
    cluster: ClusterState,
    recorder: change_recorder::Savepoint,
}

impl Database {
    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    pub(crate) fn cluster(&self) -> &ClusterState {
        &self.cluster
    }

    pub(crate) fn cluster_mut(&mut self) -> &mut ClusterState {
        &mut self.cluster
    }

    /// Returns the number of key changes that commands have made.
    pub(crate) fn changed(&self) -> u64 {
        self.recorder.changes.count()
    }

    /// Publishes a keyspace notification, if its class is enabled.
    pub(super) fn notify(&mut self, class: EventClasses, db: DbIndex, event: &str, key: &[u8]) {
        self.recorder.notify(&self.cluster, class, db, event, key);
    }

    /// Publishes a hash event, and its fields on the subkey channels.
    pub(super) fn notify_hash(&mut self, db: DbIndex, event: &str, key: &[u8], fields: &[&[u8]]) {
        self.recorder.notify_hash(&self.cluster, db, event, key, fields);
    }

    /// Returns a writable copy for a worker thread, which records no changes or messages.
    pub(crate) fn fork(&self) -> Self {
        Self {
            tables: self.tables.fork(),
            garbage: Vec::new(),
            freed_bytes: 0,
            is_offloaded: true,
            is_speculative: true,
            has_patches: false,
            recorder: self.recorder.fork(),
            cluster: self.cluster.clone(),
        }
    }

    /// Returns a fork that will replace this database.
    pub(crate) fn offload(&self) -> Self {
        Self { recorder: self.recorder.offload(), is_speculative: false, ..self.fork() }
    }

    pub(super) fn is_speculative(&self) -> bool {
        self.is_speculative
    }

    pub(crate) fn end_entry(&mut self) {
        (self.is_offloaded, self.freed_bytes) = (false, 0);
        self.recorder.feed.end_entry();
    }

    /// Frees a large value off the event loop. A worker thread frees it at once: a pipeline that
    /// overwrites one key many times must not hold every version.
    pub(crate) fn discard(&mut self, large: impl Any + Send) {
        if !self.is_offloaded {
            self.garbage.push(Box::new(large));
        }
    }

    /// Starts changes that end in a commit or a rollback.
    pub(crate) fn savepoint(&self) -> Savepoint {
        let (tables, cluster) = (self.tables.clone(), self.cluster.clone());
        Savepoint { tables, cluster, recorder: self.recorder.savepoint() }
    }

    pub(crate) fn commit(&mut self, savepoint: Savepoint) {
        // After FLUSHALL the savepoint holds the only reference to the old keys.
        if self.recorder.changed_since(&savepoint.recorder) > REMOVED_MAX as u64 {
            self.discard(savepoint);
        }
    }

    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        self.recorder.roll_back(savepoint.recorder);
        self.cluster = savepoint.cluster;
        // Freed here, so that a pipeline of refused commands holds one result at a time.
        self.tables = savepoint.tables;
    }

    /// Moves all keys to the garbage, without recording a change.
    pub(crate) fn drop_tables(&mut self) {
        self.garbage.push(Box::new(std::mem::take(&mut self.tables)));
    }

    /// Returns the earliest deadline of a key or a hash field.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.tables.next_deadline().map(|(deadline, _)| deadline)
    }

    pub(crate) fn has_due_fields(&self, now: u64) -> bool {
        self.tables.iter().any(|(_, it)| it.field_deadlines.first().is_some_and(|at| at <= now))
    }

    /// Creates or overwrites a key. Returns its previous state, without the value.
    pub(crate) fn put(&mut self, db: DbIndex, key: &[u8], written: Written<'_>) -> Replaced {
        let table = self.tables.get_mut(db);
        self.recorder.feed.expire_overwritten(db, key, table);
        let mut replaced = table.put(key, written);
        self.recorder.put(db, key, written.value, &table.store);
        if let Some(large) = replaced.large.take() {
            self.discard(large);
        }
        replaced
    }

    /// Edits the item of a string, if the key exists.
    pub(crate) fn edit_str(&mut self, db: DbIndex, key: &[u8], change: impl FnOnce(&mut Item)) {
        let store = &mut self.tables.get_mut(db).store;
        if store.edit(key, change).is_some() {
            self.recorder.edit_str(db, key, store);
        }
    }

    /// Edits a collection of type `T`, if the key exists. `change` returns its result and whether
    /// it modified the value. An emptied value is deleted.
    pub(crate) fn edit_kind<T: Kind, R>(
        &mut self,
        db: DbIndex,
        key: &[u8],
        version: Index,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Option<R> {
        let table = self.tables.get_mut(db);
        let mut type_name = "";
        let (result, has_changed, should_delete) =
            table.edit_kind(key, version, |value: &mut T| {
                type_name = value.type_name();
                change(value)
            })?;
        if should_delete {
            self.remove(db, key);
        } else if has_changed {
            self.recorder.edit_collection(db, key, type_name);
        }
        Some(result)
    }

    /// Sets or clears a key's deadline, if the key exists.
    pub(crate) fn set_deadline(&mut self, db: DbIndex, key: &[u8], deadline: Option<Deadline>) {
        let table = self.tables.get_mut(db);
        if let Some(replaced) = table.store.set_deadline(key, deadline) {
            if replaced.is_some() || deadline.is_some() {
                self.recorder.edit_deadline(db, key);
                self.cluster.touch(Touch::of_key(db, hash::position(key)));
            } else {
                self.recorder.edit_metadata(key);
            }
            table.deadlines.change(key, replaced, deadline.map(Deadline::ms));
        }
    }

    pub(crate) fn remove(&mut self, db: DbIndex, key: &[u8]) -> Option<Item> {
        let item = self.unlink(db, key)?;
        self.recorder.remove(db, &item);
        Some(item)
    }

    /// As [`Database::remove`] for sorted, distinct keys, which must all exist and have the same
    /// type. It copies the trie nodes above the keys, so it is faster only for many keys.
    pub(crate) fn remove_all(&mut self, db: DbIndex, keys: &[&[u8]]) {
        let old = self.tables.remove_all(db, keys);
        self.recorder.remove_all(db, keys, &old);
        self.discard(old);
    }

    /// Evicts a key, if it is a cache key that no entry after `version_max` has written.
    pub(crate) fn evict(&mut self, id: KeyId, version_max: Index) {
        let item = self.tables.cache_item(id).filter(|item| item.version() <= version_max);
        if let Some(item) = item.cloned() {
            self.unlink(id.db(), item.key());
            self.recorder.evict(&self.cluster, id.db(), &item);
            self.cluster.imports.note_eviction(id.db(), &item);
        }
    }

    pub(crate) fn set_settings(&mut self, settings: StoredSettings) {
        let values = &settings.values;
        self.tables.set_cache_scope(&values.cache, values.evicts_only_keys_with_ttl());
        self.cluster.settings = (settings != StoredSettings::default()).then(|| settings.into());
    }

    /// Marks cache keys as just used. Drops the IDs of missing and recently used keys from `ids`.
    pub(crate) fn touch_cache_keys(&mut self, ids: &mut Vec<KeyId>) {
        ids.retain(|id| self.tables.touch(*id));
    }

    /// Removes a key without recording a change.
    fn unlink(&mut self, db: DbIndex, key: &[u8]) -> Option<Item> {
        let item = self.tables.get_mut(db).remove(key)?;
        self.release(&item);
        Some(item)
    }

    /// Frees a removed collection on another thread if it is large, or if the entry has freed much.
    fn release(&mut self, item: &Item) {
        let Value::Collection(collection) = item.value() else { return };
        self.freed_bytes += collection.content().footprint();
        if self.freed_bytes > FREED_BYTES_MAX || item.large().is_some() {
            self.discard(collection.clone());
        }
    }

    /// Removes up to [`REMOVED_MAX`] expired keys and hash fields, earliest first, in the entry at
    /// `index`.
    pub(crate) fn remove_expired(&mut self, now: u64, index: Index) {
        let mut left = REMOVED_MAX;
        while left > 0
            && let Some((deadline, db)) = self.tables.next_deadline()
            && deadline <= now
        {
            let table = self.tables.get_mut(db);
            let indexed = table.indexes.used_memory();
            if table.deadlines.first() == Some(deadline) {
                self.expire_first_key(db);
                left -= 1;
            } else {
                let (_, key) = table.field_deadlines.iter().next().expect("a hash field is due");
                let key = key.to_vec();
                left -= self.expire_fields(db, &key, index, |hash| hash.remove_expired(now, left));
            }
            let freed = indexed.saturating_sub(self.tables.get(db).indexes.used_memory());
            left = left.saturating_sub((freed / INDEX_BYTES_PER_KEY) as usize);
        }
    }

    fn expire_first_key(&mut self, db: DbIndex) {
        let removed = self.tables.get_mut(db).remove_earliest();
        let removed = removed.expect("every deadline belongs to a key of the store");
        self.recorder.expire_key(&self.cluster, db, &removed);
        self.release(&removed);
    }

    /// Records the expiry of the fields that `remove` removes from the hash at a key, and deletes
    /// the hash if it is then empty. `remove` returns their names, and this their number.
    pub(crate) fn expire_fields<N: AsRef<[u8]>>(
        &mut self,
        db: DbIndex,
        key: &[u8],
        version: Index,
        remove: impl FnOnce(&mut Hash) -> Vec<N>,
    ) -> usize {
        let edited = self.tables.get_mut(db).edit_kind(key, version, |hash| (remove(hash), true));
        let (removed, _, is_empty) = edited.expect("expired fields belong to a key of the store");
        if is_empty {
            self.unlink(db, key);
        }
        self.recorder.expire_fields(&self.cluster, (db, key), removed.len(), &removed, is_empty);
        removed.len()
    }

    /// Removes a hash whose fields have all expired, in O(1) unless their names are published.
    pub(crate) fn expire_hash(&mut self, db: DbIndex, key: &[u8]) {
        let Some(item) = self.unlink(db, key) else { return };
        let hash = item.value().as_kind::<Hash>().ok();
        let published = hash.filter(|_| self.cluster.notifies_fields());
        let names = published.map(|hash| hash.expired_names(u64::MAX, usize::MAX));
        let (count, names) = (hash.map_or(0, Hash::len), names.unwrap_or_default());
        self.recorder.expire_fields(&self.cluster, (db, key), count, &names, true);
    }

    /// Moves the relative deadlines by `by_ms`, as log time moves from `now`. Before a move back it
    /// removes the expired keys and hash fields, which could otherwise return.
    pub(crate) fn shift_deadlines(&mut self, now: u64, by_ms: i64, index: Index) {
        while by_ms < 0 && self.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.remove_expired(now, index);
        }
        for db in DbIndex::all().take(self.tables.iter().count()) {
            self.tables.get_mut(db).shift_deadlines(by_ms);
        }
        self.recorder.changes.note_all();
    }

    pub(crate) fn audit_trail(&mut self) -> &mut AuditTrail {
        self.recorder.audit.get_or_insert_default()
    }

    /// Adds the keys of one database, or of all, to the audit trail before a flush removes them.
    pub(crate) fn audit_flush(&mut self, db: Option<DbIndex>, time_ms: u64, log_index: Index) {
        if self.is_speculative {
            return;
        }
        let tables = db.map_or_else(|| self.tables.clone(), |db| self.tables.only(db));
        let (db, cluster) = (db.map(DbIndex::get), self.cluster.clone());
        let flushed = Flushed { db, time_ms, log_index, tables, cluster };
        if let Some(smaller) = self.audit_trail().push_flush(flushed).filter(|it| it.keys() > 0) {
            self.discard(smaller);
        }
    }

    /// Empties all databases in bounded time. As in Redis, that drops their search indexes.
    pub(crate) fn clear(&mut self) {
        let tables = self.tables.take_all();
        self.cluster.indexes.retain(|_, _| false);
        self.recorder.flush(tables.iter());
        if tables.keys() > 0 {
            self.discard(tables);
        }
    }

    /// Empties one database in bounded time.
    pub(crate) fn clear_one(&mut self, db: DbIndex) {
        let table = self.tables.take(db);
        self.cluster.indexes.retain(|other, _| other != db);
        self.recorder.flush([(db, &table)]);
        if table.store.len() > 0 {
            self.discard(table);
        }
    }

    /// Exchanges the keys of two databases, in the entry at `index`. Each keeps the definitions of
    /// its search indexes, which are built again.
    pub(crate) fn swap(&mut self, one: DbIndex, other: DbIndex, index: Index) {
        if one == other {
            return;
        }
        self.tables.swap(one, other);
        let both = [one, other];
        for db in both {
            self.cluster.swapped_at[usize::from(db.get())] = index;
            self.cluster.touch(Touch::of_database(db));
            let store = &self.tables.get(db).store;
            for item in store.iter().take_while(|_| store.len() <= SWAPPED_KEYS_MAX) {
                both.iter().for_each(|db| self.cluster.touch(Touch::of_key(*db, item.position)));
            }
            if store.len() > SWAPPED_KEYS_MAX && self.cluster.level.fails_watch_in_doubt() {
                both.iter().for_each(|db| self.cluster.touch(Touch::of_unlisted_keys(*db)));
            }
            let outdated = std::mem::take(&mut self.tables.get_mut(db).indexes);
            if !outdated.is_empty() {
                self.discard(outdated);
            }
            for listing in Vec::from_iter(self.cluster.indexes.of(db).cloned()) {
                self.define_index(db, Listing { built_until: 0, ..listing });
            }
        }
        let has_keys = both.iter().any(|db| self.tables.get(*db).store.len() > 0);
        self.recorder.swap(if has_keys { &both } else { &[] });
    }

    /// Adds an empty search index, or replaces the one with its name. The database must have no
    /// keys below its position.
    pub(crate) fn define_index(&mut self, db: DbIndex, listing: Listing) {
        self.drop_index(db, listing.definition.name());
        self.tables.get_mut(db).indexes.add(&listing);
        self.cluster.indexes.put(db, listing);
    }

    pub(crate) fn drop_index(&mut self, db: DbIndex, name: &[u8]) {
        if let Some(index) = self.tables.get_mut(db).indexes.remove(name) {
            self.cluster.indexes.retain(|other_db, other| (other_db, other) != (db, name));
            self.discard(index);
        }
    }

    /// Runs a step of about `elements` in the build of a search index.
    pub(crate) fn build_index(&mut self, db: DbIndex, listing: Listing, elements: usize) {
        let (table, name) = (self.tables.get_mut(db), listing.definition.name());
        let built_until = table.indexes.build_step(&table.store, name, elements);
        self.cluster.indexes.put(db, Listing { built_until, ..listing });
    }

    /// Adds about `elements` keys to a database's ordered index. Returns whether it is complete.
    pub(crate) fn build_ordered_index(&mut self, db: DbIndex, elements: usize) -> bool {
        let table = self.tables.get_mut(db);
        let index = table.ordered.get_or_insert_default();
        if !index.is_complete() {
            index.build_step(&table.store, elements);
        }
        index.is_complete()
    }

    pub(crate) fn drop_ordered_indexes(&mut self) {
        for db in DbIndex::all().take(self.tables.iter().count()) {
            if let Some(index) = self.tables.get_mut(db).ordered.take() {
                self.discard(index);
            }
        }
    }

    pub(crate) fn defragment(&mut self, cursor: &mut Cursor, bytes: usize) -> Progress {
        self.tables.defragment(cursor, bytes)
    }

    pub(crate) fn take_garbage(&mut self) -> Option<Garbage> {
        self.garbage.pop()
    }
}
