//! Log replay: applies committed entries straight from the disk.
//!
//! Opening the log keeps only its newest entries in memory. The older ones are known to be
//! committed, so they are read again, in small pieces, and applied to the snapshot's keyspace
//! before Raft starts. A skip entry changes the entries before it, so one pass first looks for
//! those.

use raftkv_raft::Replayed;
use raftkv_storage::Error;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::containment::Skips;
use raftkv_storage::keyspace::panics::Panic;
use raftkv_storage::types::{Entry, EntryId, Index};
use raftkv_storage::wal::{self, Reader};

use super::state::{State, refuse};

/// The reason why a replay has ended early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interrupted {
    #[error(transparent)]
    Disk(#[from] Error),
    /// The state is unusable afterwards.
    #[error("entry {0} panics at {1}")]
    Panic(Index, Panic),
}

impl Interrupted {
    pub(super) fn into_error(self, wal_dir: &Place) -> Error {
        match self {
            Self::Disk(error) => error,
            Self::Panic(index, panic) => refuse(index, &panic, wal_dir),
        }
    }
}

/// Returns the skip entries of an opened log that follow the state after `last`.
pub(super) fn find_skips(
    last: EntryId,
    reader: &Reader,
    log: &wal::Recovered,
) -> Result<Skips, Error> {
    let mut skips = Skips::default();
    read_pieces(reader, last, log.base.index, |entries| {
        entries.iter().for_each(|entry| _ = skips.note(entry));
        Ok::<(), Error>(())
    })?;
    log.entries.iter().for_each(|entry| _ = skips.note(entry));
    Ok(skips)
}

/// Applies the entries up to `through` from the disk, if the log continues the state. `announce`
/// is given each entry before it is applied. With `reads_ahead`, another thread reads the log.
pub(super) fn replay(
    state: &mut State,
    (reader, reads_ahead): (&Reader, bool),
    (through, skips): (Index, &Skips),
    wal_dir: &Place,
    announce: &mut dyn FnMut(&Entry),
) -> Result<Replayed, Interrupted> {
    let mut replayed = Replayed::after(state.meta());
    for entries in pieces(reader, state.last, through, reads_ahead)? {
        let entries = entries?;
        for entry in &entries {
            announce(entry);
            let applied = state.try_apply(entry, skips, wal_dir)?;
            applied.map_err(|panic| Interrupted::Panic(entry.id.index, panic))?;
            if skips.contains(entry.id.index) {
                replayed.kept.push(entry.clone());
            }
        }
        replayed.extend(&entries, state.keyspace.used_memory());
    }
    if state.configuration.is_none() && state.last.index > 0 {
        return Err(Error::missing(wal_dir, "the log does not begin with a configuration").into());
    }
    Ok(replayed)
}

/// Visits the entries after `last` and up to `through`, if the log contains `last`.
pub(super) fn read_pieces<E: From<Error>>(
    reader: &Reader,
    last: EntryId,
    through: Index,
    mut visit: impl FnMut(Vec<Entry>) -> Result<(), E>,
) -> Result<(), E> {
    pieces(reader, last, through, false)?.try_for_each(|entries| visit(entries?))
}

fn pieces(
    reader: &Reader,
    last: EntryId,
    through: Index,
    reads_ahead: bool,
) -> Result<impl Iterator<Item = Result<Vec<Entry>, Error>>, Error> {
    let has_any = through > last.index && holds(reader, last)?;
    Ok(has_any.then(|| reader.read_all(last.index + 1, through, reads_ahead)).into_iter().flatten())
}

/// Returns whether the log on disk contains an entry that is not beyond its end.
fn holds(reader: &Reader, id: EntryId) -> Result<bool, Error> {
    if id.index <= reader.base().index {
        return Ok(id == reader.base());
    }
    Ok(reader.read(id.index, id.index)?.iter().any(|entry| entry.id == id))
}
