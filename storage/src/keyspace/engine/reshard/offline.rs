//! Offline resharding: builds the keyspace of a new shard from those of the old ones.
//!
//! The result depends only on the sources, so every machine that restores a shard gets the same
//! bytes. Keys keep their versions and deadlines. Log time starts at the earliest of the sources,
//! so that one clock which is ahead expires no key of another shard. Keys and fields that had
//! expired in their own shard are left out, because they would return.

use std::io::{self, Read};
use std::sync::Arc;

use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::database::Database;
use crate::keyspace::db::item::Written;
use crate::keyspace::db::shard::ShardRecord;
use crate::keyspace::db::snapshot::{Preamble, Snapshot, fields, read_keys};
use crate::keyspace::engine::view::View;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::hash_slot::slot_of;

/// The state beside the keys that all new shards start with.
#[derive(Debug)]
pub struct Resharding(Preamble);

impl Resharding {
    /// Takes the users and settings of the first source. Drops the state of unfinished requests.
    #[must_use]
    pub fn new(mut first: Preamble) -> Self {
        let state = &mut first.cluster;
        (state.dedup, state.imports, state.idempotency) = Default::default();
        (state.touches, state.swapped_at, state.reshard) = Default::default();
        Self(first)
    }

    /// Adds the scripts, function libraries and log time of another source.
    ///
    /// # Errors
    ///
    /// The reason why its libraries cannot be added.
    pub fn include(&mut self, source: &Preamble) -> Result<(), String> {
        let own = &mut self.0;
        let revision_of = |it: &Preamble| it.applied + it.cluster.version_offset;
        let revision = revision_of(own).max(revision_of(source));
        own.applied = own.applied.max(source.applied);
        own.cluster.version_offset = revision - own.applied;
        if source.time_ms < own.time_ms {
            own.time_ms = source.time_ms;
            own.cluster.clock_offset_ms = source.cluster.clock_offset_ms;
        }
        own.cluster.scripts.merge(&source.cluster.scripts)
    }

    /// Begins one new shard, or with `None` a keyspace that has all slots.
    #[must_use]
    pub fn begin(&self, record: Option<ShardRecord>) -> ShardBuilder {
        let mut preamble = self.0.clone();
        preamble.cluster.shard = record;
        ShardBuilder { preamble, database: Database::default(), other_db: None }
    }
}

/// A new shard that collects its keys from the sources.
#[derive(Debug)]
pub struct ShardBuilder {
    preamble: Preamble,
    database: Database,
    /// The first database above 0 that has a key.
    other_db: Option<DbIndex>,
}

impl ShardBuilder {
    /// Adds this shard's keys from the snapshot data after a preamble. Returns how many keys it
    /// read.
    pub fn add_encoded(&mut self, source: &Preamble, input: &mut impl Read) -> io::Result<u64> {
        self.add_idempotency_records(source);
        read_keys(input, |db, key, item| {
            self.add_key(source, db, key, item);
            Ok(())
        })
    }

    /// Adds this shard's keys from a keyspace in memory.
    pub fn add_view(&mut self, view: &View) {
        let source = &view.preamble();
        self.add_idempotency_records(source);
        for (db, table) in view.state.tables.iter() {
            table.store.iter().for_each(|item| self.add_key(source, db, item.key(), fields(item)));
        }
    }

    /// An idempotency record names no hash slot, so each shard gets all records of its sources.
    fn add_idempotency_records(&mut self, source: &Preamble) {
        let state = &mut self.preamble.cluster;
        let bounds = state.idempotency_bounds();
        Arc::make_mut(&mut state.idempotency).merge(&source.cluster.idempotency, bounds);
    }

    fn add_key(&mut self, source: &Preamble, db: DbIndex, key: &[u8], item: Written<'_>) {
        let (now, slot, own) = (source.time_ms, slot_of(key), self.preamble.cluster.shard);
        if item.deadline.is_some_and(|it| it.ms() <= now) || item.value.has_expired(now) {
            return;
        }
        let owns = |it: Option<ShardRecord>| it.is_none_or(|it| it.shard.owner(slot) == it.shard);
        if db != DbIndex::ZERO && own.is_some() {
            self.other_db.get_or_insert(db);
        } else if owns(own) && owns(source.cluster.shard) {
            self.database.put(db, key, item);
            if item.value.field_deadline().is_some_and(|it| it <= now) {
                self.database
                    .expire_fields(db, key, item.version, |it| it.remove_expired(now, usize::MAX));
            }
        }
    }

    /// Returns the new keyspace.
    ///
    /// # Errors
    ///
    /// The name of the data that a shard cannot hold, and the way to remove it.
    pub fn finish(self) -> Result<View, String> {
        let Preamble { time_ms: now, applied, cluster } = self.preamble;
        obstacle(self.other_db.map(DbIndex::get).as_slice(), &cluster).map_or(Ok(()), Err)?;
        let tables = self.database.tables().clone();
        Ok(View { state: Snapshot { tables, cluster, now, applied }, changed: 0 })
    }
}

/// Names all data that shards cannot hold. `other_dbs` are the databases above 0 that have keys.
pub(super) fn obstacle(other_dbs: &[u8], state: &ClusterState) -> Option<String> {
    let databases = other_dbs.iter().map(|db| {
        format!("database {db} has keys, and shards have only database 0; move or delete them")
    });
    let indexes = state.indexes.iter().map(|(_, index)| {
        let name = index.definition.name().escape_ascii();
        format!("shards cannot have the search index {name}; run FT.DROPINDEX")
    });
    databases.chain(indexes).reduce(|all, next| format!("{all}; {next}"))
}
