//! A keyspace outside Raft, to which recovery and restores apply committed entries.

use raftkv_storage::Error;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::{Keyspace, command};
use raftkv_storage::types::{Configuration, Entry, EntryId, Payload, SnapshotMeta};

/// A keyspace, with the entry and configuration that it reflects.
pub struct State {
    pub keyspace: Keyspace,
    pub last: EntryId,
    pub configuration: Option<Configuration>,
}

impl State {
    pub fn new(keyspace: Keyspace, snapshot: Option<SnapshotMeta>) -> Self {
        let (last, configuration) = snapshot.map(|meta| (meta.last, meta.configuration)).unzip();
        Self { keyspace, last: last.unwrap_or_default(), configuration }
    }

    pub fn meta(&self) -> Option<SnapshotMeta> {
        let configuration = self.configuration.clone()?;
        Some(SnapshotMeta { last: self.last, configuration })
    }

    /// Applies the next entry, and discards its statistics and audit events.
    pub fn apply(&mut self, entry: &Entry, wal_dir: &Place) -> Result<(), Error> {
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
