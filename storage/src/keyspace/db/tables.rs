//! The numbered databases: one table of keys and deadlines each. A clone shares all keys.

use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use super::cache::index::{CacheIndex, Recency};
use super::cache::scope::{CacheScope, KeyFilter};
use super::defragment::{Cursor, INDEXES, Progress};
use super::indexes::Indexes;
use super::item::{Item, Written};
use super::key_id::KeyId;
use super::ordered::OrderedKeys;
use super::trie::{Replaced, Store, prefetch};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::values::collection::Kind;
use crate::keyspace::values::deadlines::Deadlines;
use crate::keyspace::values::hash::Hash;
use crate::types::Index;

static EMPTY: LazyLock<Table> = LazyLock::new(Table::default);

/// The contents of one database.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) store: Store,
    pub(crate) deadlines: Deadlines,
    /// The hashes that have field deadlines, each by its earliest.
    pub(crate) field_deadlines: Deadlines,
    /// Present once a listing has asked for it.
    pub(super) ordered: Option<OrderedKeys>,
    /// The search indexes.
    pub(crate) indexes: Indexes,
}

impl Table {
    /// Returns the ordered index, if it is complete.
    pub(crate) fn ordered_keys(&self) -> Option<&OrderedKeys> {
        self.ordered.as_ref().filter(|index| index.is_complete())
    }

    /// Creates or overwrites a key in the store and in all indexes.
    pub(super) fn put(&mut self, key: &[u8], written: Written<'_>) -> Replaced {
        let keys_before = self.store.len();
        let before = self.indexes.before(&self.store, key);
        let replaced = self.store.put(key, written);
        if let Some(before) = before {
            self.indexes.follow(&self.store, key, &before);
        }
        self.deadlines.change(key, replaced.deadline, written.deadline.map(Deadline::ms));
        self.field_deadlines.change(key, replaced.field_deadline, written.value.field_deadline());
        if let Some(index) = self.ordered.as_mut().filter(|_| self.store.len() > keys_before) {
            index.insert(key);
        }
        replaced
    }

    /// Removes a key from the store and from all indexes.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let item = self.store.remove(key)?;
        self.deadlines.change(key, item.deadline(), None);
        self.remove_from_other_indexes(&item);
        Some(item)
    }

    /// Returns a table without some sorted, distinct keys, which must all exist.
    fn without(&self, keys: &[&[u8]]) -> Self {
        if keys.len() == self.store.len() {
            let mut indexes = self.indexes.clone();
            indexes.forget_everything();
            return Self { indexes, ..Self::default() };
        }
        let (store, removed) = self.store.without(keys);
        let mut table = Self { store, ..self.clone() };
        let remove_deadlines = |index: &mut Deadlines, deadline: fn(&Item) -> Option<u64>| {
            if index.len() > 0 {
                let pairs = removed.iter().filter_map(|item| Some((deadline(item)?, item.key())));
                index.remove_all(pairs.collect());
            }
        };
        remove_deadlines(&mut table.deadlines, Item::deadline);
        remove_deadlines(&mut table.field_deadlines, Item::field_deadline);
        table.indexes.forget_all(keys, &removed);
        if let Some(index) = &mut table.ordered {
            index.remove_sorted(keys);
        }
        table
    }

    /// Removes the key with the earliest deadline.
    pub(super) fn remove_earliest(&mut self) -> Option<Item> {
        let item = self.store.remove(&self.deadlines.pop_first()?.1)?;
        self.remove_from_other_indexes(&item);
        Some(item)
    }

    fn remove_from_other_indexes(&mut self, item: &Item) {
        self.field_deadlines.change(item.key(), item.field_deadline(), None);
        self.indexes.forget(item);
        if let Some(index) = &mut self.ordered {
            index.remove(item.key());
        }
    }

    /// Relocates the keys from the cursor on, and then the indexes.
    fn relocate(&mut self, cursor: &mut Cursor) -> ControlFlow<Progress> {
        if cursor.position < INDEXES {
            self.store.relocate(cursor)?;
            cursor.advance_to(INDEXES);
        }
        self.deadlines.relocate(&mut cursor.relocation);
        self.field_deadlines.relocate(&mut cursor.relocation);
        if let Some(index) = &mut self.ordered {
            index.relocate(&mut cursor.relocation);
        }
        cursor.check_interrupted()
    }

    /// Returns the earliest deadline of a key or a hash field.
    fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().into_iter().chain(self.field_deadlines.first()).min()
    }

    /// Edits a collection of type `T`, if the key exists, and indexes its field deadlines. `change`
    /// returns its result and whether it modified the value. This also returns whether the value
    /// is now to be deleted.
    pub(super) fn edit_kind<T: Kind, R>(
        &mut self,
        key: &[u8],
        version: Index,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Option<(R, bool, bool)> {
        let before = self.indexes.before(&self.store, key);
        let edited = self.store.edit_kind(key, version, |value: &mut T| {
            let deadline = value.next_deadline();
            let (result, has_changed) = change(value);
            self.field_deadlines.change(key, deadline, value.next_deadline());
            ((result, has_changed, value.should_delete()), has_changed)
        });
        if let Some(before) = before {
            self.indexes.follow(&self.store, key, &before);
        }
        edited
    }

    /// Moves the relative deadlines of all keys and hash fields by `by_ms`. Versions stay the same.
    pub(super) fn shift_deadlines(&mut self, by_ms: i64) {
        let mut old = std::mem::take(&mut self.deadlines);
        while let Some((_, key)) = old.pop_first() {
            let stored = self.store.get(&key).and_then(Item::stored_deadline);
            let shifted = stored.map(|deadline| deadline.shifted(by_ms));
            if shifted != stored {
                self.store.set_deadline(&key, shifted);
            }
            self.deadlines.change(&key, None, shifted.map(Deadline::ms));
        }
        for (_, key) in self.field_deadlines.clone().iter() {
            self.edit_kind(key, 0, |hash: &mut Hash| (hash.shift_deadlines(by_ms), false));
        }
    }
}

/// The tables up to the highest database in use, so that totals are cheap with only database 0.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tables {
    all: Vec<Table>,
    /// Present if a cache is declared.
    cache: Option<Arc<Cache>>,
}

#[derive(Debug)]
struct Cache {
    /// The filter of each database.
    filters: Vec<Option<Arc<KeyFilter>>>,
    recency: Arc<Recency>,
}

impl Tables {
    pub(crate) fn get(&self, db: DbIndex) -> &Table {
        self.all.get(usize::from(db.get())).unwrap_or_else(|| &EMPTY)
    }

    pub(crate) fn get_mut(&mut self, db: DbIndex) -> &mut Table {
        let position = usize::from(db.get());
        if position >= self.all.len() {
            self.all.resize_with(position + 1, Table::default);
            self.index_cache();
        }
        &mut self.all[position]
    }

    pub(crate) fn swap(&mut self, one: DbIndex, other: DbIndex) {
        self.get_mut(one.max(other));
        self.all.swap(one.get().into(), other.get().into());
        self.index_cache();
    }

    pub(super) fn take(&mut self, db: DbIndex) -> Table {
        let table = std::mem::take(self.get_mut(db));
        self.index_cache();
        table
    }

    /// Removes sorted, distinct keys, which must all exist. Returns the old contents of their
    /// database.
    pub(super) fn remove_all(&mut self, db: DbIndex, keys: &[&[u8]]) -> Table {
        let rest = self.get(db).without(keys);
        let old = std::mem::replace(self.get_mut(db), rest);
        self.index_cache();
        old
    }

    /// Returns a clone in which all other databases are empty.
    pub(super) fn only(&self, db: DbIndex) -> Self {
        let mut only = Self::default();
        *only.get_mut(db) = self.get(db).clone();
        only
    }

    pub(super) fn take_all(&mut self) -> Self {
        Self { all: std::mem::take(&mut self.all), cache: None }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DbIndex, &Table)> {
        DbIndex::all().zip(&self.all)
    }

    /// Returns the non-empty stores in order, and releases the expiry indexes.
    pub(crate) fn into_stores(self) -> Vec<(DbIndex, Store)> {
        let stores = DbIndex::all().zip(self.all).map(|(db, table)| (db, table.store));
        stores.filter(|(_, store)| store.len() > 0).collect()
    }

    /// Runs one step of a defragmentation pass, which copies about `bytes`.
    pub(super) fn defragment(&mut self, cursor: &mut Cursor, bytes: usize) -> Progress {
        cursor.relocation.begin_step(bytes);
        for table in self.all.iter_mut().skip(cursor.databases_done) {
            if let ControlFlow::Break(progress) = table.relocate(cursor) {
                return progress;
            }
            cursor.databases_done += 1;
            cursor.position = 0;
            cursor.relocation.begin_value();
        }
        Progress::Finished
    }

    /// Returns a clone whose [`Tables::rewritten_bytes`] start at zero.
    pub(super) fn fork(&self) -> Self {
        let mut fork = self.clone();
        fork.all.iter_mut().for_each(|table| table.store.rewritten_bytes = 0);
        fork
    }

    /// Estimates the most bytes that copy-on-write has duplicated since [`Tables::fork`].
    pub(crate) fn rewritten_bytes(&self) -> usize {
        self.all.iter().map(|table| table.store.rewritten_bytes).fold(0, usize::saturating_add)
    }

    pub(crate) fn keys(&self) -> usize {
        self.all.iter().map(|table| table.store.len()).sum()
    }

    pub(crate) fn used_memory(&self) -> u64 {
        self.all.iter().map(|table| table.store.used_memory() + table.indexes.used_memory()).sum()
    }

    /// Returns the earliest deadline of a key or a hash field, and the first database that has it.
    pub(crate) fn next_deadline(&self) -> Option<(u64, DbIndex)> {
        self.iter().filter_map(|(db, table)| Some((table.next_deadline()?, db))).min()
    }
}

/// The declared cache.
impl Tables {
    pub(super) fn set_cache_scope(&mut self, scope: &CacheScope, needs_ttl: bool) {
        let filters = DbIndex::all().map(|db| scope.filter(db, needs_ttl).map(Arc::new)).collect();
        let recency = self.cache.as_ref().map(|it| Arc::clone(&it.recency)).unwrap_or_default();
        self.cache = (*scope != CacheScope::default()).then(|| Cache { filters, recency }.into());
        self.index_cache();
    }

    /// Gives each table the filter of its database.
    #[inline(never)]
    fn index_cache(&mut self) {
        for (number, table) in self.all.iter_mut().enumerate() {
            let cache = self.cache.as_deref();
            table
                .store
                .set_cache(cache.and_then(|it| Some((it.filters[number].as_ref()?, &it.recency))));
        }
    }

    /// Returns whether swapping two databases keeps their cache indexes.
    pub(crate) fn have_same_filter(&self, one: DbIndex, other: DbIndex) -> bool {
        let filter = |db: DbIndex| self.cache.as_ref().map(|it| &it.filters[usize::from(db.get())]);
        filter(one) == filter(other)
    }

    /// Returns `None` unless a cache is declared.
    #[inline]
    pub(crate) fn recency(&self) -> Option<&Recency> {
        self.cache.as_ref().map(|cache| &*cache.recency)
    }

    pub(crate) fn caches(&self) -> impl Iterator<Item = (DbIndex, &CacheIndex)> {
        self.iter().filter_map(|(db, table)| Some((db, table.store.cache.as_deref()?)))
    }

    /// Returns the bytes that eviction can free, apart from those in search indexes.
    #[inline]
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.recency().map_or(0, |_| self.caches().map(|(_, it)| it.evictable_bytes()).sum())
    }

    pub(crate) fn cache_item(&self, id: KeyId) -> Option<&Item> {
        self.get(id.db()).store.cache_item(id.position())
    }

    /// Prefetches the next keys of `ids` into the CPU cache. Call it before visiting `ids[place]`.
    #[inline]
    pub(crate) fn prefetch(&self, ids: &[KeyId], place: usize) {
        if place.is_multiple_of(prefetch::KEYS) {
            let positions = ids[place..].iter().take(prefetch::KEYS).map(|id| id.position());
            prefetch::prefetch(&self.get(ids[place].db()).store, &Vec::from_iter(positions));
        }
    }

    /// See [`CacheIndex::touch`].
    pub(super) fn touch(&mut self, id: KeyId) -> bool {
        let table = self.all.get_mut(usize::from(id.db().get()));
        table.and_then(|it| it.store.cache.as_mut()).is_some_and(|it| it.touch(id.position()))
    }
}
