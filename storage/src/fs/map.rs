//! A segment as memory.
//!
//! # What a store into the map can do
//!
//! It has no return code. Where the file has no block behind the page, or has been cut short, the
//! kernel sends SIGBUS and the process ends. So a file is mapped only after all of it was written
//! once and synced, it is never cut or unlinked while it is mapped, and nothing is read through the
//! map that was not written through it: recovery reads with `read`, where a bad block is an error.
//! What is left is a disk that breaks, and there the end of this process is the right outcome: the
//! others serve.
//!
//! A store may also block for as long as the file system likes. The log belongs to one thread of
//! its own, which may wait. It does not wait for what can be foreseen: the pages were written long
//! ago, and a system that is short of memory, or thrifty with it, has dropped them since. They are
//! read back some way ahead of the stores, not by the one that needs them.

use std::cell::Cell;
use std::fs::File;
use std::io;

use memmap2::{Advice, MmapMut, MmapOptions};

/// How far ahead of the stores pages are in memory: from one to two such lengths.
const PREFETCH_BYTES: usize = 256 << 10;

/// A file's bytes, mapped shared and writable.
pub(super) struct Mapped {
    map: MmapMut,
    /// Up to here pages have been asked for.
    prefetched: usize,
    /// The offset and first bytes of the last flush. They change if an older copy of the file is
    /// written over it, which keeps the inode and the length.
    flushed: Cell<Option<(usize, [u8; 16])>>,
}

impl Mapped {
    /// Maps the whole file, which must have this length.
    #[allow(unsafe_code)]
    pub(super) fn new(file: &File, length: usize) -> io::Result<Self> {
        if file.metadata()?.len() != length as u64 {
            return Err(io::Error::other("file size does not match the segment header"));
        }
        // SAFETY: The slice would be invalidated by whoever cuts the file or writes to it behind
        // our back. The data directory is locked by this process and private to its user; in this
        // process a segment file has one owner, which never cuts it and writes only through this
        // map.
        let map = unsafe { MmapOptions::new().len(length).map_mut(file)? };
        // Pages that had to be read back come one by one: read-ahead would bring them in as large
        // folios, and then each sync would write far more than is dirty. Only advice; without it
        // the log is slower, not wrong.
        let _ = map.advise(Advice::Random);
        Ok(Self { map, prefetched: 0, flushed: Cell::new(None) })
    }

    /// Has the pages from `begin` to some way behind `end` read back that have left the memory.
    /// Returns at once.
    fn prefetch(&mut self, begin: usize, end: usize) {
        if self.prefetched >= self.map.len().min(end + PREFETCH_BYTES) {
            return;
        }
        let begin = self.prefetched.max(begin / PREFETCH_BYTES * PREFETCH_BYTES);
        self.prefetched = self.map.len().min(end + 2 * PREFETCH_BYTES);
        // Only advice, too.
        let _ = self.map.advise_range(Advice::WillNeed, begin, self.prefetched - begin);
    }
}

impl super::Map for Mapped {
    fn store(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.prefetch(offset, end);
        self.map[offset..end].copy_from_slice(bytes);
    }

    fn flush(&self, offset: usize, length: usize) -> io::Result<()> {
        self.map.flush_range(offset, length)?;
        let first = self.map[offset..offset + length].first_chunk().map(|bytes| (offset, *bytes));
        match self.flushed.replace(first) {
            Some((at, bytes))
                if at + bytes.len() <= offset && !self.map[at..].starts_with(&bytes) =>
            {
                Err(io::Error::other("the file was overwritten while the node was running"))
            }
            _ => Ok(()),
        }
    }
}
