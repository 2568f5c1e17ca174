//! Snapshot file format, and its only parser.
//!
//! ```text
//!   header   magic 8 | version u32 | length u32 | crc32 u32 | meta
//!            meta: last (term u64, index u64), configuration
//!   block    length u32, 1 to 256 KiB | crc32 u32 | bytes
//!   …
//!   footer   0 u32 | crc32 u32 | blocks u64 | bytes u64 | crc32 of all bytes u32 | magic 8
//! ```
//!
//! A block's checksum is seeded with the header's checksum and the block number, which detects a
//! misplaced block or one from another snapshot. A zero length starts the footer, which must end
//! the file. A backup has the same framing, with another magic number.

use std::io::{self, BufReader, Read};
use std::path::Path;

use crc32fast::Hasher;

use crate::disk::error::Error;
use crate::disk::fs::{DirectReader, FileReader, Place};
use crate::encoding::{self, Fields};
use crate::types::SnapshotMeta;

/// The maximum block size: the unit of checksumming, and the most that a reader buffers.
pub(super) const BLOCK: usize = 256 * 1024;

/// The size of a block's header.
pub(super) const BLOCK_HEAD: usize = 8;

const END_MAGIC: [u8; 8] = *b"NSvktfar";
const VERSION: u32 = 1;
const HEADER_HEAD: usize = 20;
const FOOTER: usize = 36;

/// The maximum size of the metadata, enough for thousands of members.
const META_MAX: usize = 1024 * 1024;

/// A kind of file that uses this framing.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileKind {
    magic: [u8; 8],
    name: &'static str,
}

pub(super) const SNAPSHOT: FileKind = FileKind { magic: *b"raftkvSN", name: "snapshot" };
pub(super) const BACKUP: FileKind = FileKind { magic: *b"raftkvBK", name: "backup" };

/// The running checksums and counts, which the writer and the reader compute alike.
pub(super) struct Sums {
    header: u32,
    blocks: u64,
    bytes: u64,
    whole: Hasher,
}

impl Sums {
    fn new(header: u32) -> Self {
        Self { header, blocks: 0, bytes: 0, whole: Hasher::new() }
    }

    /// Counts a block and returns its checksum.
    fn block(&mut self, bytes: &[u8]) -> u32 {
        // Both checksums cover the same bytes, so hash them only once.
        let mut sum = Hasher::new();
        sum.update(bytes);
        let mut hasher = self.seeded();
        hasher.combine(&sum);
        self.whole.combine(&sum);
        self.blocks += 1;
        self.bytes += bytes.len() as u64;
        hasher.finalize()
    }

    fn seeded(&self) -> Hasher {
        let mut hasher = Hasher::new();
        hasher.update(&self.header.to_le_bytes());
        hasher.update(&self.blocks.to_le_bytes());
        hasher
    }

    /// Returns the header of the next block.
    pub(super) fn block_head(&mut self, bytes: &[u8]) -> [u8; BLOCK_HEAD] {
        let length = u32::try_from(bytes.len()).expect("a block has at most 256 KiB");
        let mut head = [0; BLOCK_HEAD];
        head[..4].copy_from_slice(&length.to_le_bytes());
        head[4..].copy_from_slice(&self.block(bytes).to_le_bytes());
        head
    }

    /// Returns the footer for the blocks so far.
    pub(super) fn footer(&self) -> [u8; FOOTER] {
        let mut footer = [0; FOOTER];
        footer[8..16].copy_from_slice(&self.blocks.to_le_bytes());
        footer[16..24].copy_from_slice(&self.bytes.to_le_bytes());
        footer[24..28].copy_from_slice(&self.whole.clone().finalize().to_le_bytes());
        footer[28..].copy_from_slice(&END_MAGIC);
        let mut hasher = self.seeded();
        hasher.update(&footer[8..]);
        footer[4..8].copy_from_slice(&hasher.finalize().to_le_bytes());
        footer
    }
}

/// Returns the file header, and the checksums seeded from it.
pub(super) fn header(kind: FileKind, meta: &SnapshotMeta) -> (Vec<u8>, Sums) {
    let mut bytes = Vec::new();
    encoding::put_entry_id(&mut bytes, meta.last);
    encoding::put_configuration(&mut bytes, &meta.configuration);
    let length = u32::try_from(bytes.len()).expect("snapshot metadata is smaller than 4 GiB");
    let mut head = Vec::with_capacity(HEADER_HEAD + bytes.len());
    head.extend_from_slice(&kind.magic);
    head.extend_from_slice(&VERSION.to_le_bytes());
    head.extend_from_slice(&length.to_le_bytes());
    let crc = header_crc(&head, &bytes);
    head.extend_from_slice(&crc.to_le_bytes());
    head.extend_from_slice(&bytes);
    (head, Sums::new(crc))
}

fn header_crc(head: &[u8], meta: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(head);
    hasher.update(meta);
    hasher.finalize()
}

/// Reads the blocks of a file in order, and verifies each before returning it.
pub(super) struct Blocks {
    path: Place,
    file: BufReader<Box<dyn Read + Send>>,
    meta: SnapshotMeta,
    sums: Sums,
    offset: u64,
    ended: bool,
}

impl Blocks {
    /// Opens a file and checks its header.
    pub(super) fn open(path: &Place) -> Result<Self, Error> {
        Self::begin(SNAPSHOT, path, Box::new(FileReader::new(path.open()?)))
    }

    /// As [`Blocks::open`], but bypasses the page cache to read what is on the disk.
    pub(super) fn open_direct(path: &Place) -> Result<Self, Error> {
        let file = DirectReader::new(path.open()?).map_err(Error::io("read", path))?;
        Self::begin(SNAPSHOT, path, Box::new(file))
    }

    /// Checks the header of a stream. `path` names it in errors.
    pub(super) fn begin(
        kind: FileKind,
        path: &Place,
        file: Box<dyn Read + Send>,
    ) -> Result<Self, Error> {
        let name = kind.name;
        let mut file = BufReader::new(file);
        let mut head = [0; HEADER_HEAD];
        read(&mut file, path, 0, &mut head)?;
        let mut fields = Fields(&head);
        let (Some(magic), Some(version), Some(length), Some(crc)) =
            (fields.bytes(kind.magic.len()), fields.u32(), fields.u32(), fields.u32())
        else {
            unreachable!("the buffer holds the fixed header fields")
        };
        if magic != kind.magic {
            return Err(Error::corrupt(path, 0, format!("bad magic number: not a raftkv {name}")));
        }
        if length as usize > META_MAX {
            return Err(Error::corrupt(path, 12, "metadata length exceeds 1 MiB"));
        }
        let mut bytes = vec![0; length as usize];
        read(&mut file, path, HEADER_HEAD as u64, &mut bytes)?;
        if header_crc(&head[..HEADER_HEAD - 4], &bytes) != crc {
            return Err(Error::corrupt(path, 0, "header checksum mismatch"));
        }
        // A header with a valid checksum and another version is not corrupt.
        if version != VERSION {
            let reason =
                format!("unsupported {name} version {version}; this build reads {VERSION}");
            return Err(Error::refused(path, reason));
        }
        let meta = decode_meta(&bytes)
            .ok_or_else(|| Error::corrupt(path, HEADER_HEAD as u64, "malformed metadata"))?;
        let offset = (HEADER_HEAD + bytes.len()) as u64;
        Ok(Self { path: path.clone(), file, meta, sums: Sums::new(crc), offset, ended: false })
    }

    /// Reads the next block. Returns false after verifying the footer.
    pub(super) fn next(&mut self, block: &mut Vec<u8>) -> Result<bool, Error> {
        block.clear();
        if self.ended {
            return Ok(false);
        }
        let mut head = [0; BLOCK_HEAD];
        self.read(self.offset, &mut head)?;
        let mut fields = Fields(&head);
        let (Some(length), Some(crc)) = (fields.u32(), fields.u32()) else {
            unreachable!("the buffer holds the block header fields")
        };
        if length == 0 {
            self.footer(head)?;
            return Ok(false);
        }
        let length = length as usize;
        if length > BLOCK {
            return Err(Error::corrupt(&self.path, self.offset, "block length exceeds 256 KiB"));
        }
        block.resize(length, 0);
        self.read(self.offset + BLOCK_HEAD as u64, block)?;
        if self.sums.block(block) != crc {
            block.clear();
            return Err(Error::corrupt(&self.path, self.offset, "block checksum mismatch"));
        }
        self.offset += (BLOCK_HEAD + length) as u64;
        Ok(true)
    }

    fn footer(&mut self, head: [u8; BLOCK_HEAD]) -> Result<(), Error> {
        let mut footer = [0; FOOTER];
        footer[..BLOCK_HEAD].copy_from_slice(&head);
        self.read(self.offset + BLOCK_HEAD as u64, &mut footer[BLOCK_HEAD..])?;
        if footer != self.sums.footer() {
            let reason = "footer does not match the preceding blocks";
            return Err(Error::corrupt(&self.path, self.offset, reason));
        }
        let end = self.offset + FOOTER as u64;
        let mut more = [0];
        if self.file.read(&mut more).map_err(Error::reading(&self.path))? != 0 {
            return Err(Error::corrupt(&self.path, end, "trailing bytes after the footer"));
        }
        self.ended = true;
        Ok(())
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), Error> {
        read(&mut self.file, &self.path, offset, bytes)
    }

    pub(super) fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the offset of the next block or the footer.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the number of blocks read.
    pub(super) fn number(&self) -> u64 {
        self.sums.blocks
    }

    /// Returns the payload bytes read.
    pub(super) fn data_bytes(&self) -> u64 {
        self.sums.bytes
    }
}

fn decode_meta(bytes: &[u8]) -> Option<SnapshotMeta> {
    let mut fields = Fields(bytes);
    let meta = SnapshotMeta { last: fields.entry_id()?, configuration: fields.configuration()? };
    fields.0.is_empty().then_some(meta)
}

fn read(file: &mut impl Read, path: &Path, offset: u64, bytes: &mut [u8]) -> Result<(), Error> {
    file.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => Error::corrupt(path, offset, "unexpected end of file"),
        _ => Error::reading(path)(error),
    })
}
