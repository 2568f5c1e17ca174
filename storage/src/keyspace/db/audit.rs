//! Audit trail: the destructive and administrative commands that an entry has executed.
//!
//! It is local state. A command that is refused, rolled back or deduplicated leaves no record.

use super::cluster_state::ClusterState;
use super::tables::Tables;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::types::Index;

/// Beyond this many records, further calls of a command are only counted.
const RECORDS_MAX: usize = 32;
/// The most bytes of an argument that are shown.
const ARGUMENT_BYTES_MAX: usize = 64;

/// A command that was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audited {
    /// The command as a client sends it, such as `FUNCTION FLUSH`.
    pub command: &'static str,
    /// Its relevant arguments, as printable ASCII.
    pub arguments: String,
    /// The database, if the command concerns only the selected one.
    pub db: Option<u8>,
    /// The number of calls that this record stands for.
    pub calls: u64,
}

impl Audited {
    pub(crate) fn new(command: &'static str, arguments: &[&[u8]]) -> Self {
        let show =
            |arg: &&[u8]| arg[..arg.len().min(ARGUMENT_BYTES_MAX)].escape_ascii().to_string();
        let arguments = arguments.iter().map(show).collect::<Vec<_>>().join(" ");
        Self { command, arguments, db: None, calls: 1 }
    }

    pub(crate) fn in_db(self, db: DbIndex) -> Self {
        Self { db: Some(db.get()), ..self }
    }
}

/// A FLUSHALL or FLUSHDB, with the keys that it has removed. Dropping it may take long.
#[derive(Clone, Debug)]
pub struct Flushed {
    /// The database of a FLUSHDB.
    pub db: Option<u8>,
    /// Log time, in Unix milliseconds.
    pub time_ms: u64,
    pub(crate) log_index: Index,
    pub(crate) tables: Tables,
    pub(crate) cluster: ClusterState,
}

impl Flushed {
    /// Returns the number of removed keys.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.tables.keys()
    }
}

/// The audit records that have not been taken yet. Their size is bounded.
#[derive(Clone, Debug, Default)]
pub struct AuditTrail {
    /// The commands for the audit log.
    pub records: Vec<Audited>,
    /// At most one FLUSHALL, and one FLUSHDB for each database.
    pub flushes: Vec<Flushed>,
    /// Whether an importer has finished, or has stopped for another reason.
    pub has_stopped_import: bool,
}

impl AuditTrail {
    pub(crate) fn push(&mut self, new: Audited) {
        let is_full = self.records.len() >= RECORDS_MAX;
        let stands_for = |old: &&mut Audited| {
            old.command == new.command
                && (is_full || (old.db, &old.arguments) == (new.db, &new.arguments))
        };
        match self.records.iter_mut().rfind(stands_for) {
            Some(old) => old.calls += 1,
            None => self.records.push(new),
        }
    }

    /// Of two flushes of the same database, keeps the one with more data, and returns the other.
    pub(crate) fn push_flush(&mut self, new: Flushed) -> Option<Flushed> {
        let Some(old) = self.flushes.iter_mut().find(|old| old.db == new.db) else {
            self.flushes.push(new);
            return None;
        };
        let is_larger = new.tables.used_memory() > old.tables.used_memory();
        Some(if is_larger { std::mem::replace(old, new) } else { new })
    }
}
