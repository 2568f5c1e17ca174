//! Snapshot writer: writes local state to a temporary file, verifies it and publishes it.

use std::io::{self, Write};

use super::format::{self, BLOCK, Blocks, Sums};
use crate::disk::error::Error;
use crate::disk::fs::{self, FileWriter, Place};
use crate::types::SnapshotMeta;

/// The CPU cost of writing a byte, relative to reading it back.
const WRITE_COST: u64 = 2;

/// Writes a snapshot. [`SnapshotWriter::finish`] publishes the file; dropping the writer earlier
/// removes it.
pub struct SnapshotWriter {
    dir: Place,
    temporary: Temporary,
    file: FileWriter,
    meta: SnapshotMeta,
    block: Vec<u8>,
    sums: Sums,
    /// After a failed write the file's length is unknown, so it can never be finished.
    failed: bool,
    /// Called after each block.
    throttle: Throttle,
}

/// Receives the cost of each block, and may sleep.
type Throttle = Box<dyn FnMut(usize) + Send>;

/// A file that is removed on drop, unless it was published.
#[derive(Debug)]
pub(super) struct Temporary {
    place: Place,
    is_kept: bool,
}

impl Temporary {
    pub(super) fn new(place: Place) -> Self {
        Self { place, is_kept: false }
    }

    pub(super) fn place(&self) -> &Place {
        &self.place
    }

    /// Cancels the removal, once the file is published.
    pub(super) fn keep(&mut self) {
        self.is_kept = true;
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_kept {
            self.place.discard();
        }
    }
}

impl SnapshotWriter {
    /// Begins a snapshot in this directory.
    pub fn create(dir: impl Into<Place>, meta: &SnapshotMeta) -> Result<Self, Error> {
        let dir = dir.into();
        dir.create_dir()?;
        let place = dir.join(format!("{}-written{}", super::file_name(meta.last), fs::TEMPORARY));
        let file = place.create()?;
        let temporary = Temporary::new(place);
        let mut file = FileWriter::new(file).map_err(Error::io("write", temporary.place()))?;
        let (header, sums) = format::header(format::SNAPSHOT, meta);
        file.write(&header).map_err(Error::io("write", temporary.place()))?;
        Ok(Self {
            dir,
            temporary,
            file,
            meta: meta.clone(),
            block: Vec::with_capacity(BLOCK),
            sums,
            failed: false,
            throttle: Box::new(|_| ()),
        })
    }

    /// Returns the total cost that the throttle is charged for a snapshot of this size.
    #[must_use]
    pub fn work(bytes: u64) -> u64 {
        bytes.saturating_mul(WRITE_COST + 1)
    }

    /// Sets a throttle, which is called after each block that is written or read back, and may
    /// sleep. Its argument is the block's cost, in bytes read.
    #[must_use]
    pub fn with_throttle(mut self, throttle: impl FnMut(usize) + Send + 'static) -> Self {
        self.throttle = Box::new(throttle);
        self
    }

    /// Syncs the file, verifies it, publishes it, and removes old snapshots.
    pub fn finish(mut self) -> Result<Place, Error> {
        let place = self.temporary.place().clone();
        self.write_block().map_err(Error::io("write", &place))?;
        self.file.write(&self.sums.footer()).map_err(Error::io("write", &place))?;
        self.file.finish().map_err(Error::io("write", &place))?;
        // Verify what is on the disk, because log compaction will rely on this file.
        let mut blocks = Blocks::open_direct(&place)?;
        while blocks.next(&mut self.block)? {
            (self.throttle)(self.block.len());
        }
        assert!(*blocks.meta() == self.meta, "snapshot metadata must read back as written");
        let published = super::publish(&self.dir, &place, self.meta.last)?;
        self.temporary.keep();
        Ok(published)
    }

    fn write_block(&mut self) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("an earlier write of this snapshot has failed"));
        }
        if self.block.is_empty() {
            return Ok(());
        }
        self.failed = true;
        let head = self.sums.block_head(&self.block);
        self.file.write(&head)?;
        self.file.write(&self.block)?;
        (self.throttle)(self.block.len() * WRITE_COST as usize);
        self.block.clear();
        self.failed = false;
        Ok(())
    }
}

impl Write for SnapshotWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK {
            self.write_block()?;
        }
        let taken = bytes.len().min(BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    /// Does nothing: only [`SnapshotWriter::finish`] makes the data durable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
