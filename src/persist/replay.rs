//! Log replay at start-up: applies committed entries straight from the disk.
//!
//! Opening the log keeps only its newest entries in memory. The older ones are known to be
//! committed, so they are read a second time, in small pieces, and applied to the snapshot's
//! keyspace before Raft starts.

use raftkv_storage::Error;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::{Keyspace, command};
use raftkv_storage::types::{Configuration, Entry, EntryId, Payload, SnapshotMeta};
use raftkv_storage::wal::Reader;

use crate::raft::Replayed;

/// A keyspace, with the entry and configuration that it reflects.
pub(crate) struct State {
    pub(crate) keyspace: Keyspace,
    pub(crate) last: EntryId,
    pub(super) configuration: Option<Configuration>,
}

impl State {
    pub(super) fn new(keyspace: Keyspace, snapshot: Option<SnapshotMeta>) -> Self {
        let (last, configuration) = snapshot.map(|meta| (meta.last, meta.configuration)).unzip();
        Self { keyspace, last: last.unwrap_or_default(), configuration }
    }

    pub(crate) fn meta(&self) -> Option<SnapshotMeta> {
        let configuration = self.configuration.clone()?;
        Some(SnapshotMeta { last: self.last, configuration })
    }

    /// Applies the entries up to `through` from the disk, if the log continues this state.
    pub(super) fn replay(
        &mut self,
        reader: &Reader,
        through: EntryId,
        wal_dir: &Place,
    ) -> Result<Replayed, Error> {
        let mut replayed = Replayed::after(self.meta());
        if through.index <= self.last.index || !holds(reader, self.last)? {
            return Ok(replayed);
        }
        while self.last.index < through.index {
            let entries = reader.read(self.last.index + 1, through.index)?;
            entries.iter().try_for_each(|entry| self.apply(entry, wal_dir))?;
            replayed.extend(&entries, self.keyspace.used_memory());
        }
        if self.configuration.is_none() {
            return Err(Error::missing(wal_dir, "the log does not begin with a configuration"));
        }
        Ok(replayed)
    }

    /// Applies the next entry, and discards its statistics and audit events.
    pub(crate) fn apply(&mut self, entry: &Entry, wal_dir: &Place) -> Result<(), Error> {
        let keyspace = &mut self.keyspace;
        match &entry.payload {
            Payload::Command(bytes) if command::is_valid(bytes) => {
                keyspace.apply_without_replies(entry.id.index, bytes);
                while keyspace.take_garbage().is_some() {}
                keyspace.take_expired();
                keyspace.take_expired_fields();
                keyspace.take_audited();
            }
            Payload::Command(_) => {
                let reason = format!("entry {} needs a newer version of raftkv", entry.id);
                return Err(Error::refused(wal_dir, reason));
            }
            Payload::Configuration(next) => self.configuration = Some(next.clone()),
            Payload::Noop => {}
        }
        self.last = entry.id;
        Ok(())
    }
}

/// Returns whether the log on disk contains an entry that is not beyond its end.
fn holds(reader: &Reader, id: EntryId) -> Result<bool, Error> {
    if id.index <= reader.base().index {
        return Ok(id == reader.base());
    }
    Ok(reader.read(id.index, id.index)?.iter().any(|entry| entry.id == id))
}
