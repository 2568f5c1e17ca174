//! Reads committed entries back from the log on disk, while Raft may be replacing its tail.

use anyhow::bail;
use raftkv_storage::types::{Entry, EntryId, Index};
use raftkv_storage::wal::Reader;

/// Reads the entries after an index, up to the committed entry `through`. It ends with the read
/// that reaches `bytes_max`. Blocks on the disk.
pub fn read_committed(
    reader: &Reader,
    after: Index,
    through: EntryId,
    bytes_max: usize,
) -> anyhow::Result<Vec<Entry>> {
    // By Log Matching, a log that contains `through` has only committed entries before it.
    let found = reader.read(through.index, through.index)?;
    if found.first().map(|entry| entry.id) != Some(through) {
        bail!("entry {through} is not in the log on disk yet");
    }
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while after + (entries.len() as Index) < through.index && bytes < bytes_max {
        let more = reader.read(after + entries.len() as Index + 1, through.index)?;
        bytes += more.iter().map(|it| it.payload.size() + size_of::<Entry>()).sum::<usize>();
        entries.extend(more);
    }
    Ok(entries)
}
