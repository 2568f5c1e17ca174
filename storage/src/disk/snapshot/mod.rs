//! Snapshot files (§7): the state up to one log entry, in one atomically published file.
//!
//! A snapshot gets its final name only after it is durable and has been read back. Until then its
//! name ends in `.tmp`, and start-up removes it. A reader returns a block only after verifying its
//! checksum, and end of file only after verifying the footer.
//!
//! [`SnapshotWriter`] writes local state, [`SnapshotReceiver`] stores a leader's file, and
//! [`SnapshotReader`] reads either. [`Encoder`] streams a backup in the same framing.
//! The payload is opaque to this module.

mod encoder;
mod format;
mod reader;
mod receiver;
pub(crate) mod staged;
mod writer;

use std::io;
use std::path::Path;

use tracing::warn;

pub use self::encoder::Encoder;
use self::format::Blocks;
pub use self::reader::SnapshotReader;
pub use self::receiver::{Received, SnapshotReceiver};
pub use self::writer::SnapshotWriter;
use super::error::Error;
use super::fs::{self, Check, Place};
use crate::types::{EntryId, SnapshotMeta};

/// The largest snapshot file that is accepted from a leader, in bytes. The disk usually fills
/// first.
pub const SNAPSHOT_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;

/// The number of snapshots to keep. If the newest is corrupt, the log may still reach back to the
/// previous one.
const KEEP: usize = 2;

/// The newest intact snapshot.
#[derive(Debug)]
pub struct Latest {
    /// Its file.
    pub place: Place,
    /// Its metadata.
    pub meta: SnapshotMeta,
    /// The last entry of the newest snapshot file, intact or not. If it differs from `meta`, that
    /// file is corrupt. The log must then reach this entry, because it may have been acknowledged
    /// on the strength of that snapshot alone.
    pub newest: EntryId,
}

/// Returns the newest intact snapshot, after verifying all of it.
///
/// If the newest is corrupt, it returns an intact older one, and the caller checks that the log
/// covers the difference. If all are corrupt, it returns the error of the newest.
pub fn latest(dir: impl Into<Place>) -> Result<Option<Latest>, Error> {
    Ok(find_latest(dir)?.inspect(|latest| latest.place.watch(Check::EverySync)))
}

/// As [`latest`], but the node does not stop if the file disappears. This is for a running node,
/// whose next snapshot may replace the file at any time.
pub fn find_latest(dir: impl Into<Place>) -> Result<Option<Latest>, Error> {
    let dir = dir.into();
    if !dir.is_present()? {
        return Ok(None);
    }
    let snapshots = list(&dir)?;
    let Some((newest, _)) = snapshots.first() else { return Ok(None) };
    let newest = *newest;
    let mut newest_error = None;
    for (_, place) in snapshots {
        match verify(&place) {
            Ok(meta) => return Ok(Some(Latest { place, meta, newest })),
            Err(error) => {
                warn!(%error, "snapshot failed verification; looking for an older one");
                newest_error.get_or_insert(error);
            }
        }
    }
    newest_error.map_or(Ok(None), Err)
}

/// Decodes the newest snapshot in one pass, while another thread reads and verifies it. `decode`
/// must read to the end. After `None`, [`latest`] finds an older snapshot or the error.
pub fn load_newest<T>(
    dir: &Place,
    decode: impl FnOnce(&mut SnapshotReader) -> io::Result<T>,
) -> Option<(Latest, T)> {
    let (newest, place) = list(dir).ok()?.into_iter().next()?;
    let mut reader = SnapshotReader::open_ahead(&place).ok()?;
    let meta = Some(reader.meta().clone()).filter(|meta| meta.last == newest)?;
    // If the second attempt succeeds, this is the only sign of failing hardware.
    let report = |error: &io::Error| warn!(%error, "cannot load the newest snapshot; verifying it");
    let state = decode(&mut reader).inspect_err(report).ok().filter(|_| reader.has_ended())?;
    place.watch(Check::EverySync);
    Some((Latest { place, meta, newest }, state))
}

/// Verifies the newest snapshot, for a caller that cannot use the fallback of [`latest`].
pub fn verify_newest(dir: impl Into<Place>) -> Result<(), Error> {
    let newest = list(&dir.into())?.into_iter().next();
    newest.map_or(Ok(()), |(_, path)| verify(&path).map(|_| ()))
}

/// Verifies a whole file, and returns its metadata, which must match the file name.
fn verify(path: &Place) -> Result<SnapshotMeta, Error> {
    let mut blocks = Blocks::open(path)?;
    let mut block = Vec::new();
    while blocks.next(&mut block)? {}
    let meta = blocks.meta().clone();
    if path.file_name().and_then(|name| name.to_str()) != Some(&file_name(meta.last)) {
        let reason = format!("file name does not match the snapshot's last entry {}", meta.last);
        return Err(Error::corrupt(path, 0, reason));
    }
    Ok(meta)
}

/// Prints the contents of a snapshot file, without changing it. Corruption is printed where it is
/// found, and returned.
pub fn inspect(place: impl Into<Place>, out: &mut impl io::Write) -> Result<(), Error> {
    let result = inspect_blocks(&place.into(), out);
    if let Err(error) = &result {
        writeln!(out, "BAD {error}").map_err(Error::io("write", Path::new("output")))?;
    }
    result
}

fn inspect_blocks(path: &Place, out: &mut impl io::Write) -> Result<(), Error> {
    let output = || Error::io("write", Path::new("output"));
    let mut blocks = Blocks::open(path)?;
    let meta = blocks.meta();
    writeln!(out, "snapshot last={} {:?}", meta.last, meta.configuration).map_err(output())?;
    let mut block = Vec::new();
    loop {
        let (offset, number) = (blocks.offset(), blocks.number());
        if !blocks.next(&mut block)? {
            let bytes = blocks.data_bytes();
            return writeln!(out, "  {offset:>10}  footer: {number} blocks, {bytes} bytes")
                .map_err(output());
        }
        writeln!(out, "  {offset:>10}  block {number}, {} bytes", block.len()).map_err(output())?;
    }
}

fn file_name(last: EntryId) -> String {
    format!("snap-{:020}-{:020}", last.index, last.term)
}

/// Parses a snapshot's file name. Only the canonical form is accepted.
fn parse_name(name: &str) -> Option<EntryId> {
    let (index, term) = name.strip_prefix("snap-")?.split_once('-')?;
    let last = EntryId { term: term.parse().ok()?, index: index.parse().ok()? };
    (file_name(last) == name).then_some(last)
}

/// Returns whether a name is that of an unfinished snapshot.
pub(crate) fn is_temporary(name: &str) -> bool {
    let stem = name.strip_prefix("snap-").and_then(|name| name.strip_suffix(fs::TEMPORARY));
    let is_part =
        |part| ["written", "received", "staged"].contains(&part) || fs::is_numbered(part, "");
    stem.is_some_and(|stem| stem.split('-').all(is_part))
}

/// Returns the snapshots of a directory, newest first.
fn list(dir: &Place) -> Result<Vec<(EntryId, Place)>, Error> {
    let mut snapshots: Vec<_> = dir
        .list()?
        .into_iter()
        .filter_map(|(name, path)| parse_name(&name).map(|last| (last, path)))
        .collect();
    // Order by index alone: a newer snapshot is one that covers more of the log.
    snapshots.sort_unstable_by_key(|(last, _)| std::cmp::Reverse((last.index, last.term)));
    Ok(snapshots)
}

/// Returns whether an older snapshot holds much data that has since been deleted.
fn is_oversized(older: &Place, newest: &Place) -> bool {
    const EXCESS_BYTES_MIN: u64 = 8 << 20;
    let bytes = |place: &Place| place.open().ok()?.len().ok();
    let sizes = bytes(older).zip(bytes(newest));
    sizes.is_some_and(|(older, newest)| older > newest + EXCESS_BYTES_MIN.max(newest / 4))
}

/// Renames a durable file to its final name. Removes all but the two newest snapshots, and the
/// older of those if it is much larger.
fn publish(dir: &Place, temporary: &Place, last: EntryId) -> Result<Place, Error> {
    let place = dir.join(file_name(last));
    temporary.rename(&place)?;
    let snapshots = list(dir)?;
    // Recovery needs only the newest. An operator may delete the other to free space.
    dir.unwatch();
    let newest = snapshots.first().map_or(&place, |(_, newest)| newest);
    newest.watch(Check::EverySync);
    for (rank, (_, old)) in snapshots.iter().enumerate().skip(1) {
        if rank >= KEEP || is_oversized(old, newest) {
            old.remove()?;
        }
    }
    Ok(place)
}
