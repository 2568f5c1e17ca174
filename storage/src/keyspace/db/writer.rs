//! Write access for command handlers.
//!
//! In a dry run the same handlers get a writer that changes nothing, and only records that a change
//! was attempted.

use bytes::{Bytes, BytesMut};

use super::cluster_state::ClusterState;
use super::database::Database;
use super::imports::Scope;
use super::item::{Item, Written};
use super::lookups::Lookups;
use super::reader::Reader;
use super::scratch::Usage;
use super::tables::Tables;
use super::touches::Touch;
use super::trie::Store;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::hash;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::collection::Kind;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::patched_str::{PATCHED_BYTES_MIN, StrEditor};
use crate::keyspace::values::value::{Str, Value};
use crate::types::Index;

/// A value of this size shares its log entry's buffer if it fills at least half of it. Callers must
/// not pass such entries as slices of a larger buffer, which the value would keep alive.
pub const SHARED_BYTES_MIN: usize = 1 << 20;

/// The context of a write handler.
#[derive(Debug)]
pub struct Writer<'a> {
    pub(crate) database: Access<'a>,
    /// The selected database.
    pub(crate) db: DbIndex,
    /// Log time in Unix milliseconds.
    pub(crate) now: u64,
    /// A deadline at or before this time has expired. It equals `now`, except that nothing expires
    /// for the commands of an import: their source sends its own deletions.
    pub(crate) expiry_time: u64,
    /// The random seed of this command.
    pub(crate) seed: u64,
    /// The maximum length of a string.
    pub(crate) value_bytes_max: usize,
    /// The log entry that contains all arguments. Empty in a dry run or a script.
    pub(crate) payload: &'a Bytes,
    /// The revision of the entry, which becomes the version of the keys that it writes.
    pub(crate) index: Index,
    /// The same without the version offset.
    pub(crate) log_index: Index,
    pub(crate) usage: Usage,
    /// The hits and misses so far. `None` if no client of this node waits for the commands.
    pub(crate) lookups: Option<Lookups>,
    pub(crate) import: Scope,
}

impl Writer<'_> {
    /// Returns a reader of the state at this point of the entry.
    pub(crate) fn reader(&self) -> Reader<'_> {
        let (tables, cluster) = (self.database.tables(), self.database.cluster());
        let (seed, expiry_time) = (self.seed, self.expiry_time);
        Reader { seed, expiry_time, ..Reader::new(tables, cluster, self.db, self.now, self.index) }
    }

    /// Starts a write. The change feed merges only the changes that one write makes to a key.
    pub(crate) fn begin_command(&mut self) {
        if let Access::Apply(database) = &mut self.database {
            database.recorder.feed.begin_command();
        }
    }

    /// Returns the keys of the selected database.
    pub(crate) fn store(&self) -> &Store {
        &self.database.tables().get(self.db).store
    }

    /// Runs `action` with another database selected.
    pub(crate) fn in_db<R>(&mut self, db: DbIndex, action: impl FnOnce(&mut Self) -> R) -> R {
        let selected = std::mem::replace(&mut self.db, db);
        self.import.visited.insert(db);
        let result = action(self);
        self.db = selected;
        result
    }

    /// Returns whether keyspace notifications of one of these classes are enabled.
    pub(crate) fn notifies(&self, classes: EventClasses) -> bool {
        self.database.cluster().notified_events.publishes(classes)
    }

    /// Publishes a keyspace notification, if its class is enabled. That counts as a change in a dry
    /// run. The events `new` and `expired` need no call.
    pub(crate) fn notify(&mut self, class: EventClasses, event: &str, key: &[u8]) {
        if self.notifies(class)
            && let Some(database) = self.database.change()
        {
            database.notify(class, self.db, event, key);
        }
    }

    /// Publishes a hash event. `fields` is consumed only if subkey notifications are enabled.
    pub(crate) fn notify_hash<'n>(
        &mut self,
        event: &str,
        key: &[u8],
        fields: impl IntoIterator<Item = &'n [u8]>,
    ) {
        if !self.database.cluster().notifies_fields() {
            self.notify(EventClasses::HASH, event, key);
        } else if let Some(database) = self.database.change() {
            database.notify_hash(self.db, event, key, &Vec::from_iter(fields));
        }
    }

    /// Returns a key, unless it is missing or expired.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Item> {
        self.store().get(key).filter(|item| item.is_live(self.expiry_time))
    }

    /// Returns the string at a key, or WRONGTYPE.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<Str<'_>>, Reply> {
        self.get(key).map(|item| item.value().as_str()).transpose()
    }

    /// Returns the collection of type `T` at a key, or WRONGTYPE.
    pub(crate) fn kind<T: Kind>(&self, key: &[u8]) -> Result<Option<&T>, Reply> {
        self.get(key).map(|item| item.value().as_kind()).transpose()
    }

    /// Edits the collection at a key, starting from an empty one if the key is missing. `change`
    /// returns its result and whether it modified the value. An emptied value is deleted, unless it
    /// is a stream. In a dry run `change` is not called, and the error is a placeholder.
    pub(crate) fn edit<T: Kind, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R, Reply> {
        let exists = self.kind::<T>(key)?.is_some();
        let database = self.database.change().ok_or(Reply::Null)?;
        if exists {
            let result = database.edit_kind(self.db, key, self.index, change);
            return Ok(result.expect("the key was just found"));
        }
        let mut value = T::default();
        let (result, has_changed) = change(&mut value);
        if has_changed && !value.should_delete() {
            let collection = value.into_collection();
            self.put(key, Value::Collection(&collection), None);
        } else if has_changed {
            database.cluster_mut().touch(Touch::of_key(self.db, hash::position(key)));
        }
        Ok(result)
    }

    /// Returns a deadline as the feature level stores it.
    pub(crate) fn storable(&self, deadline: Deadline) -> Deadline {
        let keeps_kind = self.database.cluster().level.has_clock_offset();
        if keeps_kind { deadline } else { Deadline::relative(deadline.ms()) }
    }

    /// Creates or overwrites a key. If the deadline has passed, it removes the key instead.
    pub(crate) fn put(&mut self, key: &[u8], value: Value<'_>, deadline: Option<Deadline>) {
        if deadline.is_some_and(|deadline| deadline.ms() <= self.expiry_time) {
            self.remove(key);
            return;
        }
        let deadline = deadline.map(|deadline| self.storable(deadline));
        self.remove_expired_hash(key);
        if self.notifies(EventClasses::NEW | EventClasses::EXPIRED) && self.get(key).is_none() {
            if self.store().get(key).is_some() {
                self.notify(EventClasses::EXPIRED, "expired", key);
            }
            self.notify(EventClasses::NEW, "new", key);
        }
        if let Some(database) = self.database.change() {
            let written = Written { value, version: self.index, deadline };
            let replaced = database.put(self.db, key, written);
            let had_expired = replaced.deadline.is_some_and(|it| it <= self.expiry_time);
            database.recorder.expired_keys += u64::from(had_expired);
            if replaced.is_new || had_expired {
                database.cluster_mut().touch(Touch::of_key(self.db, replaced.position));
            }
        }
    }

    /// As [`Writer::put`], for an argument of the entry. A large one that fills at least half of
    /// the entry shares the entry's buffer instead of being copied.
    #[inline(always)]
    pub(crate) fn put_argument(&mut self, key: &[u8], value: &[u8], deadline: Option<Deadline>) {
        let is_small = value.len() < SHARED_BYTES_MIN || value.len() < self.payload.len() / 2;
        if is_small || self.payload.is_empty() {
            self.put(key, value.into(), deadline);
        } else {
            let shared = self.payload.slice_ref(value);
            self.put(key, Value::Str(Str::Long(&shared)), deadline);
        }
    }

    /// Writes a key, and keeps its deadline unless it has expired.
    pub(crate) fn put_keeping_deadline(&mut self, key: &[u8], value: Value<'_>) {
        let deadline = self.get(key).and_then(Item::stored_deadline);
        self.put(key, value, deadline);
    }

    /// Edits the string at a key, starting from an empty one if the key is missing. The caller has
    /// checked the type. The key counts as written.
    pub(crate) fn edit_str(&mut self, key: &[u8], change: impl FnOnce(&mut BytesMut)) {
        if self.get(key).is_some() {
            let Some(database) = self.database.change() else { return };
            database.edit_str(self.db, key, |item| item.edit_str(self.index, change));
        } else {
            let mut bytes = BytesMut::new();
            change(&mut bytes);
            self.put(key, Value::Str(Str::Long(&bytes.freeze())), None);
        }
    }

    /// As [`Writer::edit_str`], for a change to parts of a string. In a script it does not copy the
    /// rest.
    pub(crate) fn patch_str(&mut self, key: &[u8], change: impl FnOnce(StrEditor<'_>)) {
        let is_patched = matches!(&self.database, Access::Apply(it) if it.is_speculative())
            && matches!(self.string(key), Ok(Some(string)) if string.len() >= PATCHED_BYTES_MIN);
        if !is_patched {
            self.edit_str(key, |bytes| change(StrEditor::Flat(bytes)));
        } else if let Some(database) = self.database.change() {
            database.has_patches = true;
            database.edit_str(self.db, key, |item| {
                item.patch_str(self.index, |string| change(StrEditor::Patched(string)));
            });
        }
    }

    /// Sets or clears the deadline of a live key. A deadline that has passed removes the key.
    pub(crate) fn set_deadline(&mut self, key: &[u8], deadline: Option<Deadline>) {
        let deadline = deadline.map(|deadline| self.storable(deadline));
        if deadline.is_some_and(|deadline| deadline.ms() <= self.expiry_time) {
            self.remove(key);
        } else if self.get(key).is_some()
            && let Some(database) = self.database.change()
        {
            database.set_deadline(self.db, key, deadline);
        }
    }

    /// Removes a key, and returns it unless it had expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        self.remove_expired_hash(key);
        let item = self.database.remove(self.db, key)?;
        if !item.is_live(self.expiry_time) {
            self.database.change()?.recorder.expired_keys += 1;
            self.notify(EventClasses::EXPIRED, "expired", key);
            return None;
        }
        Some(item)
    }

    /// Returns whether the selected database has expired hash fields that await removal.
    fn has_expired_fields(&self) -> bool {
        self.database.tables().get(self.db).field_deadlines.is_due(self.expiry_time)
    }

    /// Removes the hash at a key if it is invisible only because all its fields have expired.
    #[inline(always)]
    fn remove_expired_hash(&mut self, key: &[u8]) {
        if self.has_expired_fields()
            && let Some(item) = self.store().get(key)
            && item.is_before_deadline(self.expiry_time)
            && !item.is_live(self.expiry_time)
            && let Some(database) = self.database.change()
        {
            database.expire_hash(self.db, key);
        }
    }

    /// Removes those of the named hash fields that have expired. A command calls this before it
    /// reads or changes these fields, because [`Hash`] does not hide expired ones.
    pub(crate) fn remove_expired_fields<'n>(
        &mut self,
        key: &[u8],
        names: impl IntoIterator<Item = &'n [u8]>,
    ) {
        if !self.has_expired_fields() {
            return;
        }
        let Ok(Some(hash)) = self.kind::<Hash>(key) else { return };
        let is_expired = |name| hash.get(name).is_some_and(|it| !it.is_live(self.expiry_time));
        let expired: Vec<&[u8]> = names.into_iter().filter(|name| is_expired(name)).collect();
        if !expired.is_empty()
            && let Some(database) = self.database.change()
        {
            let remove =
                |hash: &mut Hash| Vec::from_iter(expired.into_iter().filter(|it| hash.remove(it)));
            database.expire_fields(self.db, key, self.index, remove);
        }
    }

    /// As [`Writer::edit`], but a dry run continues if `is_no_op` holds for the current value. Only
    /// a dry run calls `is_no_op`, so it adds no cost to apply.
    pub(crate) fn edit_unless<T: Kind, R>(
        &mut self,
        key: &[u8],
        is_no_op: impl FnOnce(&T) -> bool,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R, Reply> {
        if let Access::DryRun(..) = self.database
            && let Some(value) = self.kind::<T>(key)?.filter(|value| is_no_op(value))
        {
            return Ok(change(&mut value.clone()).0);
        }
        self.edit(key, change)
    }

    pub(crate) fn used_memory(&self) -> u64 {
        self.database.tables().used_memory()
    }

    /// Returns the rest of the budget. A value that has moved from a key into a reply is free.
    pub(crate) fn working_memory_left(&self) -> usize {
        let freed = self.usage.data_before.saturating_sub(self.used_memory()) as usize;
        let held = self.usage.replies.saturating_sub(freed);
        self.database.cluster().working_memory().saturating_sub(held)
    }
}

/// A writer's access to the database.
#[derive(Debug)]
pub(crate) enum Access<'a> {
    /// Full access, while applying an entry.
    Apply(&'a mut Database),
    /// Read-only access. The flag is set once a change is attempted, which abandons the dry run.
    DryRun(&'a Database, bool),
}

impl Access<'_> {
    pub(crate) fn tables(&self) -> &Tables {
        match self {
            Self::Apply(database) => database.tables(),
            Self::DryRun(database, _) => database.tables(),
        }
    }

    pub(crate) fn cluster(&self) -> &ClusterState {
        match self {
            Self::Apply(database) => database.cluster(),
            Self::DryRun(database, _) => database.cluster(),
        }
    }

    /// Returns the number of key changes that commands have made.
    pub(crate) fn changed(&self) -> u64 {
        match self {
            Self::Apply(database) => database.changed(),
            Self::DryRun(database, _) => database.changed(),
        }
    }

    /// Returns the database for a change. In a dry run, abandons the run and returns `None`.
    pub(crate) fn change(&mut self) -> Option<&mut Database> {
        match self {
            Self::Apply(database) => Some(database),
            Self::DryRun(_, is_abandoned) => {
                *is_abandoned = true;
                None
            }
        }
    }

    /// Removes a key and returns it. A missing key does not abandon a dry run.
    fn remove(&mut self, db: DbIndex, key: &[u8]) -> Option<Item> {
        if let Self::DryRun(database, _) = self {
            database.tables().get(db).store.get(key)?;
        }
        self.change()?.remove(db, key)
    }

    /// Returns whether this is an abandoned dry run.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self, Self::DryRun(_, true))
    }

    /// Ends a dry run before a command starts, if `will_change` expects the command to write.
    /// Returns whether the dry run has ended. Outside a dry run this does nothing.
    pub(crate) fn abandon_if(&mut self, will_change: impl FnOnce() -> bool) -> bool {
        let Self::DryRun(_, is_abandoned) = self else { return false };
        *is_abandoned |= will_change();
        *is_abandoned
    }
}
