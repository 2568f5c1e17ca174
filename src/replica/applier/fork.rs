//! The fork of the last script job, kept so that the next job need not repeat its writes.
//!
//! It is dropped before the keyspace changes in any way that the fork has not. So it makes no write
//! copy anything, and holds so little memory of its own that the event loop can free it.

use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::types::EntryId;

/// A suspended speculation.
#[derive(Debug)]
pub(crate) struct Fork {
    pub(crate) speculation: Box<Speculation>,
    /// The last entry that it reflects.
    pub(crate) last: EntryId,
}

impl Fork {
    /// Returns whether it is sure to reflect an entry.
    pub(crate) fn reflects(&self, entry: EntryId) -> bool {
        entry.term == self.last.term && entry.index <= self.last.index
    }
}
