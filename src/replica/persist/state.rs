//! A keyspace outside Raft, to which recovery and restores apply committed entries.

use raftkv_storage::Error;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::containment::Skips;
use raftkv_storage::keyspace::panics::{self, Panic};
use raftkv_storage::keyspace::{Keyspace, command};
use raftkv_storage::types::{Configuration, Entry, EntryId, Index, Payload, SnapshotMeta};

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

    /// Applies the next entry, and discards its statistics and audit events. If the entry panics,
    /// the state is unusable.
    /// `skips` has the skip entries that follow this one in the log.
    pub fn apply(&mut self, entry: &Entry, skips: &Skips, wal_dir: &Place) -> Result<(), Error> {
        self.try_apply(entry, skips, wal_dir)?
            .map_err(|panic| refuse(entry.id.index, &panic, wal_dir))
    }

    /// As [`State::apply`], but a panic is a separate result.
    pub(super) fn try_apply(
        &mut self,
        entry: &Entry,
        skips: &Skips,
        wal_dir: &Place,
    ) -> Result<Result<(), Panic>, Error> {
        let (keyspace, resolved) = (&mut self.keyspace, skips.resolve(entry));
        let entry = resolved.as_ref().map_or(entry, |it| &it.entry);
        match &entry.payload {
            Payload::Command(bytes) if command::is_valid(bytes) => {
                let apply = || keyspace.apply_without_replies(entry.id.index, bytes);
                if let Err(panic) = panics::catch(apply) {
                    return Ok(Err(panic));
                }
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
        Ok(Ok(()))
    }
}

/// Reports an entry's panic, and returns the error for it.
pub(super) fn refuse(index: Index, panic: &Panic, wal_dir: &Place) -> Error {
    panic.report("(replay)");
    let reason = format!(
        "entry {index} cannot be applied, because of a bug in raftkv: it panics at {panic}; the \
         last entry before it is {}",
        index - 1
    );
    Error::refused(wal_dir, reason)
}
