//! A log segment whose stores reach the file through `pwrite`, for btrfs.
//!
//! On a full disk, btrfs lets `pwrite` overwrite a file that has copy-on-write disabled. On Linux
//! 6.12, a store into a mapping of the same file raises SIGBUS instead. On a full disk, each
//! `pwrite` takes milliseconds, so consecutive stores are collected in a buffer. The mapping still
//! syncs and checks the file.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::map::Mapped;
use super::{CHUNK, Map};

pub(super) struct Buffered {
    map: Mapped,
    pending: RefCell<Pending>,
}

/// The consecutive stores that have not been written yet.
struct Pending {
    file: File,
    offset: usize,
    bytes: Vec<u8>,
    /// Why a write has failed. A store cannot return an error, so every later flush does.
    failure: Option<String>,
}

impl Buffered {
    /// `file` must be the one that `map` maps.
    pub(super) fn new(map: Mapped, file: File) -> Self {
        Self { map, pending: Pending { file, offset: 0, bytes: Vec::new(), failure: None }.into() }
    }
}

impl Pending {
    fn write(&mut self) {
        if let Err(error) = self.file.write_all_at(&self.bytes, self.offset as u64) {
            self.failure.get_or_insert(error.to_string());
        }
        self.offset += self.bytes.len();
        self.bytes.clear();
    }
}

impl Map for Buffered {
    fn store(&mut self, offset: usize, bytes: &[u8]) {
        assert!(offset + bytes.len() <= self.map.bytes(), "a store outside the segment");
        let pending = self.pending.get_mut();
        if offset != pending.offset + pending.bytes.len() {
            pending.write();
            pending.offset = offset;
        }
        for part in bytes.chunks(CHUNK) {
            pending.bytes.extend_from_slice(part);
            if pending.bytes.len() >= CHUNK {
                pending.write();
            }
        }
    }

    fn flush(&self, offset: usize, length: usize) -> io::Result<()> {
        let mut pending = self.pending.borrow_mut();
        pending.write();
        // The error has no kind, because the log would retry after one that means a full disk.
        match &pending.failure {
            Some(failure) => Err(io::Error::other(failure.clone())),
            None => self.map.flush(offset, length),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: usize = 4 * CHUNK;

    fn segment() -> (tempfile::NamedTempFile, Mapped) {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().set_len(LENGTH as u64).expect("a length");
        let map = Mapped::new(file.as_file(), LENGTH).expect("a mapping");
        (file, map)
    }

    #[test]
    fn flush_writes_stores_of_any_size_and_order() {
        let (file, map) = segment();
        let mut map = Buffered::new(map, file.reopen().expect("a handle"));
        let mut expected = vec![0; LENGTH];
        let stores = [(32, 10), (42, 2 * CHUNK + 5), (0, 32), (40, 4), (LENGTH - 1, 1), (9, 0)];
        for (byte, (offset, length)) in (1..).zip(stores) {
            expected[offset..offset + length].fill(byte);
            map.store(offset, &expected[offset..offset + length]);
        }
        map.flush(0, LENGTH).expect("the disk works");
        assert!(std::fs::read(&file).expect("the disk works") == expected);
    }

    #[test]
    fn failed_write_fails_every_later_flush() {
        let (file, map) = segment();
        let mut map = Buffered::new(map, File::open(&file).expect("a read-only handle"));
        map.store(0, &[1; CHUNK]);
        assert!(map.flush(0, CHUNK).is_err() && map.flush(CHUNK, 0).is_err());
    }
}
