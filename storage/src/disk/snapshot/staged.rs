//! Staged snapshot: the first snapshot of a restored or recovered cluster, before it takes effect.

use std::io::{self, Write};

use super::encoder::Encoder;
use super::format::{Blocks, SNAPSHOT};
use crate::disk::error::Error;
use crate::disk::fs::{BulkWriter, Place};
use crate::types::{ClusterId, EntryId, SnapshotMeta};

const FILE_NAME: &str = "snap-staged.tmp";

/// Writes the staged snapshot durably. The errors of the writer that `fill` gets wrap an [`Error`],
/// which [`Error::reading`] extracts.
pub(crate) fn write(
    dir: &Place,
    meta: &SnapshotMeta,
    fill: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
) -> Result<(), Error> {
    dir.create_dir()?;
    remove(dir)?;
    let place = dir.join(FILE_NAME);
    let mut file = BulkWriter::new(place.create()?);
    let sink = |chunk: Vec<u8>| {
        file.write_all(&chunk).map_err(Error::io("write", &place)).map_err(io::Error::other)
    };
    let mut encoder = Encoder::new(SNAPSHOT, meta, sink).map_err(Error::reading(&place))?;
    fill(&mut encoder)?;
    encoder.finish().map_err(Error::reading(&place))?;
    file.flush().map_err(Error::io("sync", &place))?;
    dir.sync_dir()
}

/// Reads the staged snapshot back from the disk.
pub(crate) fn verify(dir: &Place) -> Result<(), Error> {
    let (mut blocks, mut block) = (Blocks::open_direct(&dir.join(FILE_NAME))?, Vec::new());
    while blocks.next(&mut block)? {}
    Ok(())
}

pub(crate) fn remove(dir: &Place) -> Result<(), Error> {
    dir.join(FILE_NAME).purge()
}

/// Makes the staged snapshot the only one, and returns its last entry. Repeatable after a crash.
/// Changes nothing unless the snapshot belongs to `cluster`.
pub(crate) fn install(dir: &Place, cluster: Option<ClusterId>) -> Result<EntryId, Error> {
    let mut place = dir.join(FILE_NAME);
    let is_staged = place.is_present()?;
    if !is_staged && let Some((_, installed)) = super::list(dir)?.into_iter().next() {
        place = installed;
    }
    let meta = Blocks::open(&place)?.meta().clone();
    if meta.configuration.cluster != cluster {
        let reason = "the snapshot of the interrupted recovery is gone; remove IDENTITY.new, and \
                      run 'raftkv recover' again";
        return Err(Error::refused(dir, reason));
    }
    let name = super::file_name(meta.last);
    if is_staged {
        place.rename(&dir.join(&name))?;
    }
    dir.purge_files(|other| other != name && super::parse_name(other).is_some())?;
    Ok(meta.last)
}
