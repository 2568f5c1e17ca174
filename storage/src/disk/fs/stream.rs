//! Sequential file readers and writer, with direct I/O.
//!
//! Large files that are not read again soon bypass the page cache (`O_DIRECT`), in chunks, where
//! the file system allows it. Buffered I/O costs four times as much CPU for copying and page
//! management.

use std::io;

use memmap2::MmapMut;

use super::{File, PAGE};
use crate::disk::error::Unreadable;

/// The bytes read, or written and synced, at once. The log's fsync waits behind this I/O: up to 50
/// ms with 64 MiB chunks, 30 ms with 1 MiB, and 5 ms with this size.
pub(super) const CHUNK: usize = 256 * 1024;

/// Reads a file sequentially.
#[derive(Debug)]
pub struct FileReader {
    file: Box<dyn File>,
    offset: u64,
}

impl FileReader {
    /// Starts at the beginning of the file.
    #[must_use]
    pub fn new(file: Box<dyn File>) -> Self {
        Self::starting_at(file, 0)
    }

    pub(crate) fn starting_at(file: Box<dyn File>, offset: u64) -> Self {
        Self { file, offset }
    }
}

impl io::Read for FileReader {
    /// Reads at most one chunk, because a large read stalls every fsync on the same disk.
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK);
        let read = read_at(&*self.file, &mut bytes[..length], self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

fn read_at(file: &dyn File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(bytes, offset)
        .map_err(|source| io::Error::new(source.kind(), Unreadable { offset, source }))
}

/// A file and a buffer for one chunk of it. Uses direct I/O if possible.
#[derive(Debug)]
struct ChunkedFile {
    file: Box<dyn File>,
    is_direct: bool,
    /// The offset of the chunk in the file.
    offset: u64,
    /// Page-aligned, as direct I/O requires.
    memory: MmapMut,
    /// The number of valid bytes.
    length: usize,
}

impl ChunkedFile {
    fn new(file: Box<dyn File>) -> io::Result<Self> {
        let memory = MmapMut::map_anon(CHUNK)?;
        Ok(Self { is_direct: file.set_direct(true), file, offset: 0, memory, length: 0 })
    }

    fn next_offset(&self) -> u64 {
        self.offset + self.length as u64
    }

    /// Reads the next chunk, which is empty at the end of the file.
    fn read_next(&mut self) -> io::Result<()> {
        self.offset = self.next_offset();
        self.length = 0;
        // A direct read ends inside a page only at the end of the file, and cannot continue from an
        // unaligned offset.
        if self.is_direct && !self.offset.is_multiple_of(PAGE as u64) {
            return Ok(());
        }
        self.length = match read_at(&*self.file, &mut self.memory, self.offset) {
            Err(error) if self.fall_back_to_buffered(&error) => {
                read_at(&*self.file, &mut self.memory, self.offset)?
            }
            read => read?,
        };
        self.drop_cache();
        Ok(())
    }

    /// Writes the chunk and starts the next one. The caller syncs.
    fn write(&mut self) -> io::Result<()> {
        let bytes = &self.memory[..self.length];
        if self.length < CHUNK && self.is_direct {
            self.is_direct = self.file.set_direct(false);
        }
        match self.file.write_all_at(bytes, self.offset) {
            Err(error) if self.fall_back_to_buffered(&error) => {
                self.file.write_all_at(&self.memory[..self.length], self.offset)?;
            }
            written => written?,
        }
        self.offset = self.next_offset();
        self.length = 0;
        Ok(())
    }

    /// Turns off direct I/O if it caused this error, and returns whether to retry. Some stacked
    /// file systems accept the flag and then reject the I/O.
    fn fall_back_to_buffered(&mut self, error: &io::Error) -> bool {
        let falls_back = self.is_direct && error.kind() == io::ErrorKind::InvalidInput;
        if falls_back {
            self.is_direct = self.file.set_direct(false);
        }
        falls_back
    }

    /// Evicts any pages that were cached after all, so that the next chunk reuses their memory. In
    /// a virtual machine, faulting in cold pages can take eight times as long as writing them.
    fn drop_cache(&self) {
        self.file.drop_cache(self.next_offset());
    }
}

/// Reads a file sequentially, bypassing the page cache and read-ahead. The kernel would read
/// megabytes ahead and delay every sync on the disk: their p99.9 rose from 7–12 ms to 14–63 ms.
#[derive(Debug)]
pub struct DirectReader {
    chunk: ChunkedFile,
    taken: usize,
}

impl DirectReader {
    /// Starts at the beginning of the file.
    pub fn new(file: Box<dyn File>) -> io::Result<Self> {
        Ok(Self { chunk: ChunkedFile::new(file)?, taken: 0 })
    }
}

impl io::Read for DirectReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.taken == self.chunk.length && !bytes.is_empty() {
            self.taken = 0;
            self.chunk.read_next()?;
        }
        let rest = &self.chunk.memory[self.taken..self.chunk.length];
        let taken = rest.len().min(bytes.len());
        bytes[..taken].copy_from_slice(&rest[..taken]);
        self.taken += taken;
        Ok(taken)
    }
}

/// Writes a file sequentially, and keeps little data dirty. One large sync at the end would delay
/// all other writes to the disk.
#[derive(Debug)]
pub struct FileWriter {
    chunk: ChunkedFile,
}

impl FileWriter {
    /// Starts at the beginning of the file.
    pub fn new(file: Box<dyn File>) -> io::Result<Self> {
        Ok(Self { chunk: ChunkedFile::new(file)? })
    }

    /// Returns the number of bytes written.
    pub(crate) fn offset(&self) -> u64 {
        self.chunk.next_offset()
    }

    /// Returns how many of them have left the buffer: a number of whole chunks.
    pub(crate) fn written(&self) -> u64 {
        self.chunk.offset
    }

    /// Buffers or writes all bytes. After an error, the length of the file is unknown.
    pub fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let length = self.chunk.length;
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK - length));
            self.chunk.memory[length..length + now.len()].copy_from_slice(now);
            self.chunk.length += now.len();
            bytes = later;
            if self.chunk.length == CHUNK {
                self.chunk.write()?;
                self.chunk.file.write_back()?;
                self.chunk.drop_cache();
            }
        }
        Ok(())
    }

    /// Writes the buffered bytes and syncs the file.
    pub fn finish(mut self) -> io::Result<()> {
        self.chunk.write()?;
        self.chunk.file.sync_all()?;
        self.chunk.drop_cache();
        Ok(())
    }
}

/// Writes a file at full speed through the page cache, for commands that run outside a node.
/// Write-back overlaps with the writes.
#[derive(Debug)]
pub struct BulkWriter {
    file: Box<dyn File>,
    offset: u64,
    written_back: u64,
}

impl BulkWriter {
    const WRITE_BACK_BYTES: u64 = 8 << 20;

    /// Starts at the beginning of the file.
    #[must_use]
    pub fn new(file: Box<dyn File>) -> Self {
        Self { file, offset: 0, written_back: 0 }
    }
}

impl io::Write for BulkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        while self.offset - self.written_back >= Self::WRITE_BACK_BYTES {
            self.file.start_write_back(self.written_back, Self::WRITE_BACK_BYTES);
            self.written_back += Self::WRITE_BACK_BYTES;
        }
        Ok(bytes.len())
    }

    /// Makes the file durable.
    fn flush(&mut self) -> io::Result<()> {
        self.file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::disk::fs::Map;

    /// A file that accepts direct I/O, and then fails every direct read and write.
    #[derive(Debug)]
    struct Refusing {
        file: std::fs::File,
        is_direct: AtomicBool,
    }

    impl Refusing {
        fn check(&self) -> io::Result<()> {
            let is_refused = self.is_direct.load(Ordering::Relaxed);
            if is_refused { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(()) }
        }
    }

    impl File for Refusing {
        fn len(&self) -> io::Result<u64> {
            File::len(&self.file)
        }

        fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
            self.check().and_then(|()| File::read_at(&self.file, bytes, offset))
        }

        fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
            self.check().and_then(|()| File::write_all_at(&self.file, bytes, offset))
        }

        fn allocate(&self, bytes: u64) -> io::Result<()> {
            self.file.allocate(bytes)
        }

        fn is_free(&self) -> io::Result<bool> {
            self.file.is_free()
        }

        fn sync_data(&self) -> io::Result<()> {
            File::sync_data(&self.file)
        }

        fn sync_all(&self) -> io::Result<()> {
            File::sync_all(&self.file)
        }

        fn drop_cache(&self, bytes: u64) {
            self.file.drop_cache(bytes);
        }

        fn set_direct(&self, is_direct: bool) -> bool {
            self.is_direct.store(is_direct, Ordering::Relaxed);
            is_direct
        }

        fn map(&self, length: usize) -> io::Result<Box<dyn Map>> {
            self.file.map(length)
        }
    }

    fn open(path: &Path, is_refusing: bool) -> Box<dyn File> {
        let mut options = std::fs::OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).open(path).unwrap();
        if is_refusing {
            Box::new(Refusing { file, is_direct: AtomicBool::new(false) })
        } else {
            Box::new(file)
        }
    }

    #[test]
    fn file_of_any_length_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let lengths = [0, 1, PAGE, CHUNK - 1, CHUNK, CHUNK + 1, CHUNK + PAGE, 3 * CHUNK + 5];
        for (number, length) in lengths.into_iter().enumerate() {
            for is_refusing in [false, true] {
                let path = dir.path().join(format!("{number} {is_refusing}"));
                let bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
                let mut writer = FileWriter::new(open(&path, is_refusing)).unwrap();
                for part in bytes.chunks(100_000) {
                    writer.write(part).unwrap();
                }
                assert_eq!(writer.offset(), length as u64);
                writer.finish().unwrap();
                assert!(std::fs::read(&path).unwrap() == bytes, "{length} bytes were written");
                let mut read = Vec::new();
                let mut reader = DirectReader::new(open(&path, is_refusing)).unwrap();
                reader.read_to_end(&mut read).unwrap();
                assert!(read == bytes, "{length} bytes were read");
                assert_eq!(reader.read(&mut [0; 10]).unwrap(), 0, "and there are no more");
            }
        }
    }
}
