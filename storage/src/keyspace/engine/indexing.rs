//! The log entries that build [search indexes](crate::keyspace::db::indexes), and their totals.

use super::batch::Batch;
use super::keyspace::Keyspace;
use crate::keyspace::commands::search::manage::BUILD;

impl Keyspace {
    /// Returns whether a search index is incomplete, and the memory limit lets its build continue.
    #[must_use]
    #[inline]
    pub fn is_building_index(&self) -> bool {
        !self.cluster().indexes.is_empty() && self.reader().next_build().is_some()
    }

    /// Returns the number of search indexes, and the bytes that they count toward `maxmemory`.
    #[must_use]
    pub fn search_indexes(&self) -> (usize, u64) {
        let bytes = self.database.tables().iter().map(|(_, table)| table.indexes.used_memory());
        (self.cluster().indexes.len(), bytes.sum())
    }
}

impl Batch {
    /// Returns the batch that continues the build of a search index by about `elements` of work.
    #[must_use]
    pub fn building_index(elements: usize) -> Self {
        Self::of_id(BUILD, &[elements.to_string().as_bytes()])
    }
}
