//! Snapshot reader: streams the payload of a snapshot file and verifies its checksums.

use std::io::{self, Read};
use std::path::Path;

use super::format::{BACKUP, Blocks};
use crate::disk::error::Error;
use crate::disk::fs::Place;
use crate::disk::read_ahead::read_ahead;
use crate::types::SnapshotMeta;

/// Reads the payload of a snapshot. Each block is verified before it is returned, and the footer
/// before end of file, so a reader that reaches the end has the complete payload.
pub struct SnapshotReader {
    source: Source,
    meta: SnapshotMeta,
    block: Vec<u8>,
    taken: usize,
    has_ended: bool,
}

enum Source {
    Blocks(Box<Blocks>),
    /// Verified blocks from another thread. An empty one follows the footer.
    Ahead(Box<dyn Iterator<Item = Result<Vec<u8>, Error>> + Send>),
}

impl SnapshotReader {
    pub(super) fn new(blocks: Blocks) -> Self {
        let meta = blocks.meta().clone();
        Self {
            source: Source::Blocks(blocks.into()),
            meta,
            block: Vec::new(),
            taken: 0,
            has_ended: false,
        }
    }

    /// Opens a snapshot and verifies its header.
    pub fn open(place: impl Into<Place>) -> Result<Self, Error> {
        Blocks::open(&place.into()).map(Self::new)
    }

    /// As [`SnapshotReader::open`], but another thread reads and verifies the blocks.
    pub(super) fn open_ahead(place: &Place) -> Result<Self, Error> {
        let mut blocks = Blocks::open(place)?;
        let (meta, mut is_done) = (blocks.meta().clone(), false);
        let blocks = std::iter::from_fn(move || {
            let mut block = Vec::new();
            let result = (!is_done).then(|| blocks.next(&mut block))?;
            is_done = !matches!(result, Ok(true));
            Some(result.map(|_| block))
        });
        let blocks = read_ahead(blocks).map_err(Error::io("start a thread for", place))?;
        let source = Source::Ahead(Box::new(blocks));
        Ok(Self { source, meta, block: Vec::new(), taken: 0, has_ended: false })
    }

    /// Reads the header of a backup from a stream. `name` stands for the stream in errors.
    pub fn open_backup(name: &Path, input: impl Read + Send + 'static) -> Result<Self, Error> {
        Blocks::begin(BACKUP, &name.into(), Box::new(input)).map(Self::new)
    }

    /// Returns whether the whole file has been read and verified.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the snapshot's metadata.
    #[must_use]
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Replaces the block with the next one, which is empty at the end.
    #[inline(never)]
    fn next_block(&mut self) -> io::Result<()> {
        self.block.clear();
        self.taken = 0;
        let result = match &mut self.source {
            _ if self.has_ended => Ok(()),
            Source::Blocks(blocks) => blocks.next(&mut self.block).map(drop),
            Source::Ahead(blocks) => {
                blocks.next().ok_or(io::ErrorKind::UnexpectedEof)?.map(|block| self.block = block)
            }
        };
        self.has_ended = result.is_ok() && self.block.is_empty();
        result.map_err(|error| {
            self.block.clear();
            io::Error::new(io::ErrorKind::InvalidData, error)
        })
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }
        if self.taken == self.block.len() {
            self.next_block()?;
        }
        let rest = &self.block[self.taken..];
        let length = rest.len().min(bytes.len());
        bytes[..length].copy_from_slice(&rest[..length]);
        self.taken += length;
        Ok(length)
    }

    // A keyspace is decoded in fields of a few bytes.
    #[inline]
    fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let Some(buffered) = self.block[self.taken..].get(..bytes.len()) else {
            return self.take(u64::MAX).read_exact(bytes);
        };
        bytes.copy_from_slice(buffered);
        self.taken += bytes.len();
        Ok(())
    }
}
