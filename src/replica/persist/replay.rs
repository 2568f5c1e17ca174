//! Log replay at start-up: applies committed entries straight from the disk.
//!
//! Opening the log keeps only its newest entries in memory. The older ones are known to be
//! committed, so they are read a second time, in small pieces, and applied to the snapshot's
//! keyspace before Raft starts.

use raftkv_raft::Replayed;
use raftkv_storage::Error;
use raftkv_storage::fs::Place;
use raftkv_storage::types::{Entry, EntryId};
use raftkv_storage::wal::Reader;

use super::state::State;

/// Applies the entries up to `through` from the disk, if the log continues the state. `announce`
/// is given each entry before it is applied.
pub(super) fn replay(
    state: &mut State,
    reader: &Reader,
    through: EntryId,
    wal_dir: &Place,
    announce: &mut dyn FnMut(&Entry),
) -> Result<Replayed, Error> {
    let mut replayed = Replayed::after(state.meta());
    if through.index <= state.last.index || !holds(reader, state.last)? {
        return Ok(replayed);
    }
    while state.last.index < through.index {
        let entries = reader.read(state.last.index + 1, through.index)?;
        entries
            .iter()
            .inspect(|it| announce(it))
            .try_for_each(|entry| state.apply(entry, wal_dir))?;
        replayed.extend(&entries, state.keyspace.used_memory());
    }
    if state.configuration.is_none() {
        return Err(Error::missing(wal_dir, "the log does not begin with a configuration"));
    }
    Ok(replayed)
}

/// Returns whether the log on disk contains an entry that is not beyond its end.
fn holds(reader: &Reader, id: EntryId) -> Result<bool, Error> {
    if id.index <= reader.base().index {
        return Ok(id == reader.base());
    }
    Ok(reader.read(id.index, id.index)?.iter().any(|entry| entry.id == id))
}
