//! `--match`: the glob patterns that choose the keys of an import.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use raftkv_storage::keyspace::glob;
use raftkv_storage::keyspace::rdb_file::Record;

/// A key is chosen if any pattern matches it. Without patterns, everything is chosen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Patterns(Vec<Vec<u8>>);

impl Patterns {
    pub(crate) fn new(patterns: &[OsString]) -> Self {
        Self(patterns.iter().map(|pattern| pattern.as_bytes().to_vec()).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn chooses_key(&self, key: &[u8]) -> bool {
        // No server waits for the match, so it has no step budget that could drop a key.
        let mut steps = u64::MAX;
        self.is_empty() || self.0.iter().any(|pattern| glob::matches(pattern, key, &mut steps))
    }

    /// Patterns choose only keys, and so leave out the function libraries.
    pub(super) fn chooses(&self, record: &Record) -> bool {
        match record {
            Record::Part(part) => self.chooses_key(&part.key),
            Record::Unsupported { key, .. } | Record::Dropped { key, .. } => self.chooses_key(key),
            Record::Library(_) => self.is_empty(),
            Record::Aux { .. } => true,
        }
    }

    /// Returns a checksum of the patterns, which is zero without any.
    pub(super) fn checksum(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        for pattern in &self.0 {
            hasher.update(&(pattern.len() as u64).to_le_bytes());
            hasher.update(pattern);
        }
        hasher.finalize()
    }
}
