//! Audit trail: the destructive and administrative commands that an entry has executed.
//!
//! It is local state. A command that is refused, rolled back or deduplicated leaves no record.

use crate::keyspace::primitives::db_index::DbIndex;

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

/// The records that have not been taken yet. Their number is bounded.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuditTrail(Vec<Audited>);

impl AuditTrail {
    pub(crate) fn push(&mut self, new: Audited) {
        let is_full = self.0.len() >= RECORDS_MAX;
        let stands_for = |old: &&mut Audited| {
            old.command == new.command
                && (is_full || (old.db, &old.arguments) == (new.db, &new.arguments))
        };
        match self.0.iter_mut().rfind(stands_for) {
            Some(old) => old.calls += 1,
            None => self.0.push(new),
        }
    }

    pub(crate) fn take(&mut self) -> Vec<Audited> {
        std::mem::take(&mut self.0)
    }
}
