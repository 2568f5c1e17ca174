//! Snapshot reader: streams the payload of a snapshot file and verifies its checksums.

use std::io::{self, Read};
use std::path::Path;

use super::format::{BACKUP, Blocks};
use crate::disk::error::Error;
use crate::disk::fs::Place;
use crate::types::SnapshotMeta;

/// Reads the payload of a snapshot. Each block is verified before it is returned, and the footer
/// before end of file, so a reader that reaches the end has the complete payload.
pub struct SnapshotReader {
    blocks: Blocks,
    block: Vec<u8>,
    taken: usize,
}

impl SnapshotReader {
    /// Opens a snapshot and verifies its header.
    pub fn open(place: impl Into<Place>) -> Result<Self, Error> {
        Ok(Self { blocks: Blocks::open(&place.into())?, block: Vec::new(), taken: 0 })
    }

    /// Reads the header of a backup from a stream. `name` stands for the stream in errors.
    pub fn open_backup(name: &Path, input: impl Read + Send + 'static) -> Result<Self, Error> {
        let blocks = Blocks::begin(BACKUP, &name.into(), Box::new(input))?;
        Ok(Self { blocks, block: Vec::new(), taken: 0 })
    }

    /// Returns whether the whole file has been read and verified.
    pub(super) fn has_ended(&self) -> bool {
        self.blocks.has_ended()
    }

    /// Returns the snapshot's metadata.
    #[must_use]
    pub fn meta(&self) -> &SnapshotMeta {
        self.blocks.meta()
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }
        if self.taken == self.block.len() {
            self.taken = 0;
            let next = self.blocks.next(&mut self.block);
            if !next.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))? {
                return Ok(0);
            }
        }
        let rest = &self.block[self.taken..];
        let length = rest.len().min(bytes.len());
        bytes[..length].copy_from_slice(&rest[..length]);
        self.taken += length;
        Ok(length)
    }
}
