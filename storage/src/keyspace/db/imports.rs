//! The replicated progress of imports, which lets `raftkv import` apply each step exactly once.
//!
//! ```text
//! section = (id u64 | record)*                                            ids ascend
//! record  = token u64 | start u64 | stepped_ms u64 | old_dbs u16 | shared_dbs u16 | flags u8
//!         | length u32 | position | length u32 | failure | count u8 | foreign*
//!         | unshared_until u64? | kept u64?
//!         | contested_dbs u64? | part_version u64?                        little-endian
//! foreign = u64: database << 60 | key hash                                ascending
//! flags   = 1 replays · 2 holds_expiry · 4 has_client_writes · 8 has unshared_until (level 6)
//!         · 16 has kept (level 6) · 32 has contested_dbs, 64 has part_version (level 11)
//!         · 128 is_closed (level 11)
//! ```
//!
//! An import that replays commands needs its keys to outlive their deadlines, because a command
//! that extends a deadline may still be on its way. It therefore holds active expiry. The hold is a
//! lease, so that an importer that has crashed does not stop expiry for good.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::item::Item;
use super::key_id::KeyId;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::encoding::{corrupt, read_array, read_bytes, read_u64};
use crate::types::Index;

/// How long after an import's last step active expiry stays on hold.
pub const HOLD_MS: u64 = 10 * 60 * 1000;
/// How long after its last step an import can be resumed.
const KEPT_MS: u64 = 7 * 24 * 60 * 60 * 1000;
const RECORDS_MAX: usize = 256;
/// How many keys of others an import tracks one by one.
pub(crate) const FOREIGN_KEYS_MAX: usize = 64;
/// The limit for the text of a failure, and below feature level 11 for a position.
pub(crate) const TEXT_BYTES_MAX: usize = 1024;
/// The limit for a position. That of an undo lists the patterns that it has completed.
pub const POSITION_BYTES_MAX: usize = 32 << 10;
pub(crate) const STAGING_PREFIX: &str = "raftkv-import:";
/// The failure of an import that replays commands, after one of its keys was evicted.
pub const IMPORT_EVICTED: &str = "keys of the import were evicted";

/// A set of databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbSet(pub(crate) u16);

impl FromIterator<DbIndex> for DbSet {
    fn from_iter<I: IntoIterator<Item = DbIndex>>(dbs: I) -> Self {
        Self(dbs.into_iter().fold(0, |set, db| set | 1 << db.get()))
    }
}

impl DbSet {
    /// Returns whether the set has this database.
    #[must_use]
    pub fn contains(self, db: DbIndex) -> bool {
        self.0 & 1 << db.get() != 0
    }

    /// Returns whether the set has no database.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Adds a database.
    pub fn insert(&mut self, db: DbIndex) {
        self.0 |= 1 << db.get();
    }
}

/// The state of one import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Identifies the last step. The next step must name it.
    pub token: u64,
    /// The importer's own description of how far it has come.
    pub position: Vec<u8>,
    /// Why the import cannot continue from its position.
    pub failure: Option<String>,
    /// The databases that have old keys: those from before the import, and the foreign ones.
    pub old_dbs: DbSet,
    /// The databases in which the import cannot tell its keys from those of others.
    pub shared_dbs: DbSet,
    /// Whether a client has changed a key, other than a foreign one, since the import began. Below
    /// feature level 11, a pause resets it.
    pub has_client_writes: bool,
    /// Whether the last step has asked to hold active expiry.
    pub holds_expiry: bool,
    /// Whether the import has ever held expiry, and so fails once a key is removed by expiry.
    pub(crate) replays: bool,
    /// The index after the first step. A key with a lower version is from before the import.
    pub(crate) start: Index,
    /// The keys that others have written since then, and the import has not. A health check that
    /// writes a key of its own thus leaves the database unshared.
    pub(crate) foreign_keys: BTreeSet<KeyId>,
    /// The index of the last step before a database became shared, or zero below feature level 6.
    /// A later key in a shared database may be that of a client.
    pub(crate) unshared_until: Index,
    /// The log time of the last step.
    pub stepped_ms: u64,
    /// The number of existing keys that `import.restore` has left unchanged.
    pub kept: u64,
    /// The databases in which clients have made changes that `foreign_keys` does not list. Unlike
    /// in `shared_dbs`, an emptied database stays in this set. It is empty below feature level 11.
    pub(crate) contested_dbs: DbSet,
    /// The version that the latest incomplete value got from its latest part, or zero.
    pub(crate) part_version: Index,
    /// Whether the record only keeps its position for a later run. It then tracks no writes, so
    /// that it slows no request, and it does not expire.
    pub(crate) is_closed: bool,
}

impl Record {
    /// The error of a command that could overwrite or undo a client's write. It ends `failure`.
    pub const CLIENT_CONFLICT: &str = "BUSYKEY a client may have written it since the import began";

    /// Returns whether a key counts as written by the import.
    pub(crate) fn owns(&self, db: DbIndex, item: &Item) -> bool {
        item.version() >= self.start
            && (self.foreign_keys.is_empty()
                || !self.foreign_keys.contains(&KeyId::new(db, item.key())))
    }

    /// Forgets the keys of others in all but these databases.
    pub(crate) fn restrict_to(&mut self, dbs: DbSet) {
        self.old_dbs.0 &= dbs.0;
        self.shared_dbs.0 &= dbs.0;
        self.foreign_keys.retain(|key| dbs.contains(key.db()));
    }

    /// Records a foreign write to these keys, each with whether it now exists. Returns false if the
    /// set has no capacity for them.
    pub(crate) fn track(&mut self, db: DbIndex, keys: &[(KeyId, bool)]) -> bool {
        self.old_dbs.insert(db);
        for (key, _) in keys.iter().filter(|(_, exists)| !exists) {
            self.foreign_keys.remove(key);
        }
        keys.iter().filter(|(_, exists)| *exists).all(|(key, _)| {
            self.foreign_keys.contains(key)
                || self.foreign_keys.len() < FOREIGN_KEYS_MAX && self.foreign_keys.insert(*key)
        })
    }

    /// Records a client's write that cannot be tracked by key.
    pub(crate) fn note_client_write(&mut self, dbs: DbSet, guards_client_writes: bool) {
        self.shared_dbs.0 |= dbs.0;
        self.has_client_writes = true;
        if guards_client_writes {
            self.contested_dbs.0 |= dbs.0;
        }
    }

    /// Keeps the first failure, and ends the hold.
    pub(crate) fn fail(&mut self, reason: &str) {
        self.holds_expiry = false;
        let reason = &reason[..reason.floor_char_boundary(TEXT_BYTES_MAX)];
        self.failure.get_or_insert_with(|| reason.to_owned());
    }

    pub(crate) fn encode(&self, output: &mut Vec<u8>) {
        output.extend([self.token, self.start, self.stepped_ms].map(u64::to_le_bytes).concat());
        output.extend([self.old_dbs.0, self.shared_dbs.0].map(u16::to_le_bytes).concat());
        let optional =
            [self.unshared_until, self.kept, self.contested_dbs.0.into(), self.part_version];
        let flags = [self.replays, self.holds_expiry, self.has_client_writes];
        let flags = flags.into_iter().chain(optional.map(|it| it != 0)).chain([self.is_closed]);
        output.push(flags.rev().fold(0, |byte, flag| byte << 1 | u8::from(flag)));
        for text in [&self.position[..], self.failure.as_deref().unwrap_or("").as_bytes()] {
            output.extend((text.len() as u32).to_le_bytes());
            output.extend_from_slice(text);
        }
        output.push(self.foreign_keys.len() as u8);
        output.extend(self.foreign_keys.iter().flat_map(|key| key.0.to_le_bytes()));
        output.extend(optional.into_iter().filter(|it| *it != 0).flat_map(u64::to_le_bytes));
    }

    pub(crate) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let (token, start, stepped_ms) = (read_u64(input)?, read_u64(input)?, read_u64(input)?);
        let old_dbs = DbSet(u16::from_le_bytes(read_array(input)?));
        let shared_dbs = DbSet(u16::from_le_bytes(read_array(input)?));
        let [flags] = read_array(input)?;
        let position = read_bytes(input, POSITION_BYTES_MAX)?;
        let failure = String::from_utf8(read_bytes(input, TEXT_BYTES_MAX)?).map_err(corrupt)?;
        let ([count], mut foreign_keys) = (read_array(input)?, BTreeSet::new());
        for _ in 0..count {
            let key = KeyId(read_u64(input)?);
            if foreign_keys.len() == FOREIGN_KEYS_MAX || foreign_keys.last() >= Some(&key) {
                return Err(corrupt("an import's foreign keys are too many or out of order"));
            }
            foreign_keys.insert(key);
        }
        let mut optional = |flag: u8| -> io::Result<u64> {
            match (flags & flag != 0).then(|| read_u64(input)).transpose()? {
                Some(0) => Err(corrupt("an optional number of an import is zero")),
                number => Ok(number.unwrap_or(0)),
            }
        };
        let (unshared_until, kept) = (optional(8)?, optional(16)?);
        let contested_dbs = DbSet(u16::try_from(optional(32)?).map_err(corrupt)?);
        Ok(Self {
            kept,
            unshared_until,
            contested_dbs,
            part_version: optional(64)?,
            is_closed: flags & 128 != 0,
            foreign_keys,
            token,
            position,
            failure: Some(failure).filter(|text| !text.is_empty()),
            old_dbs,
            shared_dbs,
            has_client_writes: flags & 4 != 0,
            holds_expiry: flags & 2 != 0,
            replays: flags & 1 != 0,
            start,
            stepped_ms,
        })
    }
}

/// The records of imports, by ID. Only a look-up by ID and the encoding see the closed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Imports(BTreeMap<u64, Record>);

impl Imports {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty() || self.others(None).next().is_none()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter(|(_, record)| !record.is_closed).map(|(id, _)| *id)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Record> {
        self.0.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut Record> {
        self.0.get_mut(&id)
    }

    /// Stores a record. If the table is full, it forgets the import that has been idle longest.
    pub(crate) fn insert(&mut self, id: u64, record: Record) {
        self.0.remove(&id);
        if self.0.len() == RECORDS_MAX
            && let Some((&idlest, _)) = self.0.iter().min_by_key(|(_, record)| record.stepped_ms)
        {
            self.0.remove(&idlest);
        }
        self.0.insert(id, record);
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.0.remove(&id);
    }

    /// Returns the log time at which the hold on active expiry ends, or zero.
    pub(crate) fn held_until(&self) -> u64 {
        let holding = self.0.values().filter(|record| record.holds_expiry);
        holding.map(|record| record.stepped_ms.saturating_add(HOLD_MS)).max().unwrap_or(0)
    }

    /// Advances to log time `now`, and returns whether active expiry is on hold. `is_due` tells
    /// whether a deadline has passed, and `fields_due` in which databases that of a hash field has.
    pub(crate) fn advance(&mut self, now: u64, is_due: bool, fields_due: DbSet) -> bool {
        self.0.retain(|_, it| it.is_closed || now < it.stepped_ms.saturating_add(KEPT_MS));
        let is_held = now < self.held_until();
        if is_due && !is_held {
            for record in self.others_mut(None) {
                // The expiry of a field gives an old hash a new version.
                record.shared_dbs.0 |= record.old_dbs.0 & fields_due.0;
                if record.replays {
                    record.fail("keys have expired while the import was stopped");
                }
            }
        }
        is_held
    }

    /// Fails the imports whose later commands could rebuild only a part of an evicted value.
    pub(crate) fn note_eviction(&mut self, db: DbIndex, item: &Item) {
        let owners = self.0.values_mut().filter(|it| it.replays && it.owns(db, item));
        owners.for_each(|record| record.fail(IMPORT_EVICTED));
    }

    /// Returns the records of all imports but `own`.
    pub(crate) fn others(&self, own: Option<u64>) -> impl Iterator<Item = &Record> {
        let others = self.0.iter().filter(move |(id, it)| Some(**id) != own && !it.is_closed);
        others.map(|(_, record)| record)
    }

    /// As [`Imports::others`], in the same order.
    pub(crate) fn others_mut(&mut self, own: Option<u64>) -> impl Iterator<Item = &mut Record> {
        let others = self.0.iter_mut().filter(move |(id, it)| Some(**id) != own && !it.is_closed);
        others.map(|(_, record)| record)
    }

    /// Keeps the time since each import's last step when log time moves forward.
    pub(crate) fn follow_log_time(&mut self, forward_ms: u64) {
        for record in self.others_mut(None) {
            record.stepped_ms = record.stepped_ms.saturating_add(forward_ms);
        }
    }

    /// Fails every import, and ends the hold.
    pub(crate) fn fail_all(&mut self, reason: &str) {
        self.others_mut(None).for_each(|record| record.fail(reason));
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut output = Vec::new();
        for (id, record) in &self.0 {
            output.extend(id.to_le_bytes());
            record.encode(&mut output);
        }
        output
    }

    pub(crate) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let mut records = BTreeMap::new();
        while !input.is_empty() {
            let id = read_u64(input)?;
            if records.len() == RECORDS_MAX || records.keys().next_back() >= Some(&id) {
                return Err(corrupt("imports are too many or out of order"));
            }
            records.insert(id, Record::decode(input)?);
        }
        Ok(Self(records))
    }
}

/// The import, if any, whose step is being applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope {
    pub(crate) id: Option<u64>,
    /// Whether the step may overwrite keys from before the import.
    pub(crate) replaces: bool,
    /// Whether the step removes the import's keys, also from shared databases.
    pub(crate) undoes: bool,
    /// Whether the step's values replace ones that the import has copied before.
    pub(crate) repairs: bool,
    /// The databases that the current command has selected.
    pub(crate) visited: DbSet,
}
