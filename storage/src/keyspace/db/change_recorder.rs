//! Change recorder: the one receiver of everything that applying an entry reports.
//!
//! The database reports each change once, and the recorder passes it to the outputs that need it.
//! An output that is off costs one flag check. None of them is replicated state.
//!
//! | Output | Consumer |
//! |---|---|
//! | [`Changes`] | Client-side caching, blocked clients and the snapshot schedule |
//! | [`Recorder`] | The change feed |
//! | [`MessageLog`] | Subscribers of channels and of keyspace notifications |
//! | [`AuditTrail`] | The audit log |
//! | Expiry and eviction counters | Metrics |
//!
//! The recorder also forks, offloads and rolls back all outputs together, so that they agree.

use super::audit::AuditTrail;
use super::changes::Changes;
use super::cluster_state::ClusterState;
use super::feed::event::EventKind;
use super::feed::recorder::{self, Recorder};
use super::item::Item;
use super::messages::MessageLog;
use super::tables::Table;
use super::trie::Store;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::values::value::Value;

/// The outputs of applied entries that their consumers have not taken yet.
#[derive(Debug, Default)]
pub(crate) struct ChangeRecorder {
    pub(crate) changes: Changes,
    pub(crate) feed: Recorder,
    pub(crate) messages: MessageLog,
    /// `None` if it is empty, as it is after most entries.
    pub(crate) audit: Option<Box<AuditTrail>>,
    pub(crate) expired_keys: u64,
    pub(crate) expired_fields: u64,
    pub(crate) evicted_keys: u64,
}

/// The state that [`ChangeRecorder::roll_back`] restores.
#[derive(Debug)]
pub(crate) struct Savepoint {
    changed: u64,
    feed: recorder::Savepoint,
    messages: [usize; 2],
    audit: Option<Box<AuditTrail>>,
    expired_keys: u64,
    expired_fields: u64,
    evicted_keys: u64,
}

impl ChangeRecorder {
    /// Returns the recorder of a speculative fork, which records no keys, events or messages.
    pub(super) fn fork(&self) -> Self {
        Self { messages: self.messages.fork(true), ..Self::default() }
    }

    /// Returns the recorder for an entry that a worker thread applies.
    pub(super) fn offload(&self) -> Self {
        let (changes, feed) = (self.changes.offload(), self.feed.offload());
        Self { changes, feed, messages: self.messages.fork(false), ..Self::default() }
    }

    #[inline]
    pub(crate) fn savepoint(&self) -> Savepoint {
        let (changed, messages) = (self.changes.count(), self.messages.lengths());
        let (feed, audit) = (self.feed.savepoint(), self.audit.clone());
        let Self { expired_keys, expired_fields, evicted_keys, .. } = *self;
        Savepoint { changed, feed, messages, audit, expired_keys, expired_fields, evicted_keys }
    }

    pub(super) fn changed_since(&self, savepoint: &Savepoint) -> u64 {
        self.changes.count() - savepoint.changed
    }

    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        let Savepoint {
            changed,
            feed,
            messages,
            audit,
            expired_keys,
            expired_fields,
            evicted_keys,
        } = savepoint;
        self.changes.rewind(changed);
        self.feed.roll_back(feed);
        self.messages.truncate(messages);
        (self.audit, self.expired_keys, self.expired_fields, self.evicted_keys) =
            (audit, expired_keys, expired_fields, evicted_keys);
    }

    /// Records a key that was written whole, and is now in `store`.
    #[inline]
    pub(super) fn put(&mut self, db: DbIndex, key: &[u8], value: Value<'_>, store: &Store) {
        self.feed.put(db, key, value, store);
        self.changes.note(Some(db), key);
    }

    /// Records a string that was edited in place, and is now in `store`.
    pub(super) fn edit_str(&mut self, db: DbIndex, key: &[u8], store: &Store) {
        self.feed.edit_str(db, key, store);
        self.changes.note(Some(db), key);
    }

    pub(super) fn edit_collection(&mut self, db: DbIndex, key: &[u8], type_name: &'static str) {
        self.feed.note(db, EventKind::Put, key, type_name);
        self.changes.note(Some(db), key);
    }

    /// Records a change of a key's deadline, which the change feed omits.
    pub(super) fn edit_deadline(&mut self, db: DbIndex, key: &[u8]) {
        self.changes.note(Some(db), key);
    }

    /// Records a change that the change feed and WATCH ignore, such as a consumer group update.
    pub(crate) fn edit_metadata(&mut self, key: &[u8]) {
        self.changes.note(None, key);
    }

    /// Records a key that a command has removed.
    pub(super) fn remove(&mut self, db: DbIndex, item: &Item) {
        self.feed.remove(db, item);
        self.changes.note(Some(db), item.key());
    }

    /// Records keys of one type that a command has removed from `table`.
    pub(super) fn remove_all(&mut self, db: DbIndex, keys: &[&[u8]], table: &Table) {
        self.feed.remove_all(db, keys, table);
        keys.iter().for_each(|key| self.changes.note(Some(db), key));
    }

    /// Records a key that active expiry has removed.
    pub(super) fn expire_key(&mut self, cluster: &ClusterState, db: DbIndex, item: &Item) {
        self.feed.note(db, EventKind::Expire, item.key(), item.value().type_name());
        self.changes.note_expiry(item.key());
        self.expired_keys += 1;
        self.notify(cluster, EventClasses::EXPIRED, db, "expired", item.key());
    }

    /// Records an evicted key. As with expiry, no client counts as the cause.
    pub(super) fn evict(&mut self, cluster: &ClusterState, db: DbIndex, item: &Item) {
        self.feed.begin_command();
        self.feed.remove(db, item);
        self.changes.note_expiry(item.key());
        self.evicted_keys += 1;
        self.notify(cluster, EventClasses::EVICTED, db, "evicted", item.key());
    }

    /// Records the expiry of `count` hash fields. `names` may be empty unless they are published.
    pub(super) fn expire_fields(
        &mut self,
        cluster: &ClusterState,
        (db, key): (DbIndex, &[u8]),
        count: usize,
        names: &[impl AsRef<[u8]>],
        is_key_removed: bool,
    ) {
        let kind = if is_key_removed { EventKind::Expire } else { EventKind::Put };
        self.feed.note(db, kind, key, "hash");
        self.changes.note_expiry(key);
        self.expired_fields += count as u64;
        self.notify_hash(cluster, db, "hexpired", key, names);
        if is_key_removed {
            self.notify(cluster, EventClasses::GENERIC, db, "del", key);
        }
    }

    /// Records the removal of all keys of these databases.
    pub(super) fn flush<'a>(&mut self, tables: impl IntoIterator<Item = (DbIndex, &'a Table)>) {
        let mut keys = 0;
        for (db, table) in tables {
            self.feed.flush(db, &table.store);
            keys += table.store.len();
        }
        self.changes.note_flush(keys);
    }

    /// Records a swap of databases, which has changed the contents of `replaced`.
    pub(super) fn swap(&mut self, replaced: &[DbIndex]) {
        replaced.iter().for_each(|db| self.feed.reset(*db));
        self.changes.note_flush(0);
    }

    /// Publishes a keyspace notification, if its class is enabled.
    pub(super) fn notify(
        &mut self,
        cluster: &ClusterState,
        class: EventClasses,
        db: DbIndex,
        event: &str,
        key: &[u8],
    ) {
        if cluster.notified_events.publishes(class) {
            self.messages.notify(cluster.notified_events, db, event, key);
        }
    }

    /// Publishes a hash event, and its fields on the subkey channels.
    pub(super) fn notify_hash(
        &mut self,
        cluster: &ClusterState,
        db: DbIndex,
        event: &str,
        key: &[u8],
        fields: &[impl AsRef<[u8]>],
    ) {
        self.notify(cluster, EventClasses::HASH, db, event, key);
        if cluster.notifies_fields() {
            self.messages.notify_fields(cluster.subkey_channels, (db, key), event, fields);
        }
    }
}
