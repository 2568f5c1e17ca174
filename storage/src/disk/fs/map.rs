//! Memory-mapped log segment.
//!
//! A store into a mapping cannot return an error. If the page has no disk block or the file was
//! truncated, the kernel sends SIGBUS and the process exits. So a file is mapped only after it was
//! fully written and synced, and is never truncated or unlinked while mapped. Recovery uses `read`,
//! where a bad block is an ordinary error. The remaining cause of SIGBUS is a failing disk, where
//! exiting is correct: the other nodes keep serving.
//!
//! A store may also block indefinitely, so the log has its own thread. The kernel may have evicted
//! the pages since they were preallocated, so they are prefetched before the stores reach them.

use std::cell::Cell;
use std::fs::File;
use std::io;

use memmap2::{Advice, MmapMut, MmapOptions};

use super::sync_observer;
use crate::platform::{self, PAGE};

/// Pages are prefetched between one and two times this far past the write position.
const PREFETCH_BYTES: usize = 256 << 10;
/// A flush of at least this size first unmaps its pages. The kernel would otherwise write-protect
/// them one by one, and each time interrupt the other cores of this process to flush their TLBs.
const UNMAPPED_BYTES_MIN: usize = 8 * PAGE;

/// A file's bytes, mapped shared and writable.
pub(super) struct Mapped {
    map: MmapMut,
    /// The file, on platforms where it must be synced after `msync`.
    file: Option<File>,
    /// The end of the prefetched range.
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
        // SAFETY: Truncating the file or writing to it elsewhere would invalidate the slice. The
        // data directory is locked by this process and private to its user. Within the process, a
        // segment has one owner, which never truncates it. That owner writes through this map, or
        // through the file while it holds no reference into the map.
        let map = unsafe { MmapOptions::new().len(length).map_mut(file)? };
        // Disable read-ahead: it would load evicted pages as large folios, and each sync would then
        // write far more than is dirty. A failure only makes the log slower.
        let _ = map.advise(Advice::Random);
        let file = (!platform::files().is_msync_durable()).then(|| file.try_clone()).transpose()?;
        Ok(Self { map, file, prefetched: 0, flushed: Cell::new(None) })
    }

    /// Returns the length of the mapping.
    pub(super) fn bytes(&self) -> usize {
        self.map.len()
    }

    /// Starts reading evicted pages from `begin` to beyond `end`, without waiting.
    fn prefetch(&mut self, begin: usize, end: usize) {
        if self.prefetched >= self.map.len().min(end + PREFETCH_BYTES) {
            return;
        }
        let begin = self.prefetched.max(begin / PREFETCH_BYTES * PREFETCH_BYTES);
        self.prefetched = self.map.len().min(end + 2 * PREFETCH_BYTES);
        // A failure only makes the log slower.
        let _ = self.map.advise_range(Advice::WillNeed, begin, self.prefetched - begin);
    }
}

impl super::Map for Mapped {
    fn store(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.prefetch(offset, end);
        if bytes.len() >= 2 * PAGE {
            platform::files().prefault(&self.map, offset, bytes.len());
        }
        self.map[offset..end].copy_from_slice(bytes);
    }

    fn flush(&self, offset: usize, length: usize) -> io::Result<()> {
        if length >= UNMAPPED_BYTES_MIN {
            // The first page is read below, and the next store continues in the last one.
            let (begin, end) = ((offset / PAGE + 1) * PAGE, (offset + length) / PAGE * PAGE);
            platform::files().unmap_pages(&self.map, begin, end - begin);
        }
        sync_observer::report(self.map.flush_range(offset, length))?;
        if let Some(file) = &self.file {
            sync_observer::report(platform::files().sync_data(file))?;
        }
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::disk::fs::Map;

    #[test]
    fn large_flushes_keep_their_bytes_and_still_detect_an_overwritten_file() {
        let (file, length) = (tempfile::tempfile().expect("a file"), 64 * PAGE);
        file.set_len(length as u64).expect("a length");
        let mut map = Mapped::new(&file, length).expect("a mapping");
        let (mut expected, mut last) = (Vec::new(), 0);
        for (byte, bytes) in (1..).zip([8 * PAGE, PAGE - 8, 8 * PAGE, 100, 20 * PAGE + 8]) {
            last = expected.len();
            expected.resize(last + bytes, byte);
            map.store(last, &expected[last..]);
            map.flush(last, bytes).expect("the disk works");
        }
        let mut stored = vec![0; expected.len()];
        file.read_exact_at(&mut stored, 0).expect("the disk works");
        assert!(stored == expected && map.map.starts_with(&expected));
        file.write_all_at(&[0], last as u64).expect("the disk works");
        assert!(map.flush(expected.len(), 8 * PAGE).is_err());
    }
}
