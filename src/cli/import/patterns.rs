//! `--match` and `--db`: the glob patterns and the databases that choose the keys of an import.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use base64::prelude::{BASE64_STANDARD, Engine};
use raftkv_storage::keyspace::import::DbSet;
use raftkv_storage::keyspace::rdb_file::Record;
use raftkv_storage::keyspace::{DbIndex, glob};

use super::inventory::INDEX_FIELD;

/// A key is chosen if it is in one of the databases, and any pattern matches it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Patterns {
    /// Empty for all keys.
    globs: Vec<Vec<u8>>,
    /// `None` for all databases.
    pub(crate) dbs: Option<DbSet>,
}

impl Patterns {
    pub(crate) fn new(patterns: &[OsString], dbs: &[DbIndex]) -> Self {
        Self {
            globs: patterns.iter().map(|pattern| pattern.as_bytes().to_vec()).collect(),
            dbs: (!dbs.is_empty()).then(|| dbs.iter().copied().collect()),
        }
    }

    /// Makes the checksum independent of the order of the patterns.
    pub(crate) fn sort(&mut self) {
        self.globs.sort();
    }

    /// Returns whether everything is chosen, including the function libraries.
    pub(crate) fn is_empty(&self) -> bool {
        self.chooses_indexes() && self.dbs.is_none()
    }

    /// Returns whether whole databases are chosen, and with them their search indexes.
    pub(super) fn chooses_indexes(&self) -> bool {
        self.globs.is_empty()
    }

    pub(crate) fn chooses_key(&self, key: &[u8]) -> bool {
        // No server waits for the match, so it has no step budget that could drop a key.
        let mut steps = u64::MAX;
        self.globs.is_empty() || self.globs.iter().any(|it| glob::matches(it, key, &mut steps))
    }

    pub(super) fn chooses_db(&self, db: impl TryInto<u8>) -> bool {
        self.dbs.is_none_or(|dbs| DbIndex::new(db).is_some_and(|db| dbs.contains(db)))
    }

    pub(super) fn chooses(&self, record: &Record) -> bool {
        match record {
            Record::Part(part) => self.chooses_db(part.db.get()) && self.chooses_key(&part.key),
            Record::Unsupported { db, key, .. } => self.chooses_db(*db) && self.chooses_key(key),
            Record::Dropped { db, key, .. } => self.chooses_db(*db) && self.chooses_key(key),
            Record::Library(_) => self.is_empty(),
            // The definition of a search index begins with its database.
            Record::Aux { name, value } => {
                name != INDEX_FIELD || value.first().is_none_or(|db| self.chooses_db(*db))
            }
        }
    }

    /// Returns whether every key that the patterns of `other` match is known to match one of these.
    pub(super) fn includes_globs_of(&self, other: &Self) -> bool {
        self.globs.is_empty()
            || !other.globs.is_empty() && other.globs.iter().all(|it| self.globs.contains(it))
    }

    /// Stops choosing these databases. Returns whether any database is still chosen.
    pub(super) fn remove_dbs(&mut self, is_removed: impl Fn(DbIndex) -> bool) -> bool {
        let left = DbIndex::all().filter(|db| self.chooses_db(db.get()) && !is_removed(*db));
        !self.dbs.insert(left.collect()).is_empty()
    }

    /// Returns one word: the databases with commas, then a colon and Base64 for each pattern.
    pub(super) fn encode(&self) -> String {
        let dbs = DbIndex::all().map(DbIndex::get).filter(|db| self.chooses_db(*db));
        let globs = self.globs.iter().map(|it| format!(":{}", BASE64_STANDARD.encode(it)));
        Vec::from_iter(dbs.map(|db| db.to_string())).join(",") + &String::from_iter(globs)
    }

    pub(super) fn decode(word: &str) -> Option<Self> {
        let mut parts = word.split(':');
        let dbs = parts.next()?.split(',').map(|db| DbIndex::new(db.parse::<u8>().ok()?));
        Some(Self {
            dbs: Some(dbs.collect::<Option<_>>()?),
            globs: parts.map(|it| BASE64_STANDARD.decode(it).ok()).collect::<Option<_>>()?,
        })
    }

    /// Returns a checksum of the choice, which is zero if everything is chosen.
    pub(super) fn checksum(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        for pattern in &self.globs {
            hasher.update(&(pattern.len() as u64).to_le_bytes());
            hasher.update(pattern);
        }
        if let Some(dbs) = self.dbs {
            DbIndex::all().for_each(|db| hasher.update(&[dbs.contains(db).into()]));
        }
        hasher.finalize()
    }
}
