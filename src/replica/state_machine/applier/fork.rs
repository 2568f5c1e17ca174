//! The copy-on-write fork of the keyspace on which the last script job ran. It is kept so that the
//! next job need not apply that job's writes again.
//!
//! The fork is dropped before the keyspace gets any change that the fork lacks. So it causes no
//! extra copying on writes, and owns so little memory that the event loop can free it.

use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::types::EntryId;

/// The speculative keyspace of a script job, between two jobs.
#[derive(Debug)]
pub(crate) struct Fork {
    pub(crate) speculation: Box<Speculation>,
    /// The last log entry whose writes the fork contains.
    pub(crate) last: EntryId,
}

impl Fork {
    /// Returns whether the fork is known to contain the writes of `entry`.
    pub(crate) fn reflects(&self, entry: EntryId) -> bool {
        entry.term == self.last.term && entry.index <= self.last.index
    }
}
