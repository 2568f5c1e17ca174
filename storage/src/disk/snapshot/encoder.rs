//! Streaming encoder: frames a payload as checksummed blocks, and passes each one on.

use std::io::{self, Write};

use super::format::{self, BACKUP, BLOCK, BLOCK_HEAD, FileKind, SNAPSHOT, Sums};
use crate::types::SnapshotMeta;

/// Passes a file to `sink` in non-empty chunks of at most one block. After an error the output is
/// invalid.
pub struct Encoder<S> {
    sink: S,
    sums: Sums,
    /// Space for the block's length and checksum, then its bytes so far.
    chunk: Vec<u8>,
}

impl<S: FnMut(Vec<u8>) -> io::Result<()>> Encoder<S> {
    /// Begins a backup.
    pub fn backup(meta: &SnapshotMeta, sink: S) -> io::Result<Self> {
        Self::new(BACKUP, meta, sink)
    }

    /// Begins a snapshot.
    pub fn snapshot(meta: &SnapshotMeta, sink: S) -> io::Result<Self> {
        Self::new(SNAPSHOT, meta, sink)
    }

    pub(super) fn new(kind: FileKind, meta: &SnapshotMeta, mut sink: S) -> io::Result<Self> {
        let (header, sums) = format::header(kind, meta);
        sink(header)?;
        Ok(Self { sink, sums, chunk: empty_chunk() })
    }

    /// Writes the last block and the footer.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        (self.sink)(self.sums.footer().to_vec())
    }
}

fn empty_chunk() -> Vec<u8> {
    let mut chunk = Vec::with_capacity(BLOCK_HEAD + BLOCK);
    chunk.resize(BLOCK_HEAD, 0);
    chunk
}

impl<S: FnMut(Vec<u8>) -> io::Result<()>> Write for Encoder<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == BLOCK_HEAD + BLOCK {
            self.flush()?;
        }
        let taken = bytes.len().min(BLOCK_HEAD + BLOCK - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    /// Ends the current block.
    fn flush(&mut self) -> io::Result<()> {
        let (head, block) = self.chunk.split_at_mut(BLOCK_HEAD);
        if block.is_empty() {
            return Ok(());
        }
        head.copy_from_slice(&self.sums.block_head(block));
        (self.sink)(std::mem::replace(&mut self.chunk, empty_chunk()))
    }
}
