//! Writes the temporary RDB file of a scan.
//!
//! RDB puts the length of a value before its elements, and a scan knows it only afterwards. So
//! every number has the same width, and can be patched. A value that turns out to be incomplete
//! can be taken back.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::Context;
use raftkv_storage::keyspace::rdb_file::{FileReader, Limits, ReadError};

use crate::import::input::{Input, NoTemporarySpace, temporary_file};
use crate::import::inventory::Inventory;
use crate::import::remarks;

const BUFFER_BYTES: usize = 256 << 10;
/// The size of "REDIS" or "VALKEY" with the version.
pub(super) const HEADER_BYTES: usize = 9;
const VALKEY_VERSION: u16 = 80;

const LIBRARY: u8 = 245;
const AUX: u8 = 250;
const DEADLINE_MS: u8 = 252;
const SELECT: u8 = 254;
const END: u8 = 255;
/// Precedes a big-endian 64-bit length.
const LENGTH_64: u8 = 0x81;

/// Fails unless the importer can read a file with this header.
pub(super) fn check_header(header: &[u8]) -> Result<(), ReadError> {
    let limits = Limits { value_bytes_max: 0, part_bytes: 0, part_bytes_max: 0 };
    FileReader::new(header, limits).map(drop)
}

pub(super) struct RdbWriter {
    file: File,
    /// The end of the content, which belongs at offset `flushed` of the file.
    buffer: Vec<u8>,
    flushed: u64,
    version: u16,
    db: u64,
    /// All bytes that were put, including those that were taken back.
    pub(super) bytes_put: u64,
    /// Names the data that the file lacks.
    pub(super) inventory: Inventory,
}

impl RdbWriter {
    pub(super) fn new() -> anyhow::Result<Self> {
        let (file, buffer, inventory) = (temporary_file()?, Vec::new(), Inventory::default());
        let mut writer =
            Self { file, buffer, flushed: 0, version: 0, db: 0, bytes_put: 0, inventory };
        writer.put(&[0; HEADER_BYTES])?;
        // The first version with streams.
        writer.raise_version(9)?;
        Ok(writer)
    }

    /// Notes that a value has this RDB version. Fails if the importer cannot read that version.
    pub(super) fn raise_version(&mut self, version: u16) -> anyhow::Result<()> {
        if version <= self.version {
            return Ok(());
        }
        self.version = version;
        let header = match version.min(999) {
            version @ ..VALKEY_VERSION => format!("REDIS{version:04}"),
            version => format!("VALKEY{version:03}"),
        };
        check_header(header.as_bytes())?;
        self.patch(0, header.as_bytes())
    }

    pub(super) fn offset(&self) -> u64 {
        self.flushed + self.buffer.len() as u64
    }

    pub(super) fn db(&self) -> u64 {
        self.db
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.buffer.extend_from_slice(bytes);
        self.bytes_put += bytes.len() as u64;
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        self.file.write_all_at(&self.buffer, self.flushed).context(NoTemporarySpace)?;
        self.flushed = self.offset();
        self.buffer.clear();
        Ok(())
    }

    /// Overwrites bytes that were put by one call.
    pub(super) fn patch(&mut self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        match offset.checked_sub(self.flushed) {
            Some(at) => self.buffer[at as usize..][..bytes.len()].copy_from_slice(bytes),
            None => self.file.write_all_at(bytes, offset).context(NoTemporarySpace)?,
        }
        Ok(())
    }

    /// Takes back everything from this offset on.
    pub(super) fn truncate(&mut self, offset: u64) {
        self.flushed = self.flushed.min(offset);
        self.buffer.truncate((offset - self.flushed) as usize);
    }

    pub(super) fn put_number(&mut self, number: u64) -> anyhow::Result<()> {
        self.put(&[LENGTH_64])?;
        self.put(&number.to_be_bytes())
    }

    /// Puts a zero, and returns its offset for [`RdbWriter::patch_number`].
    pub(super) fn reserve_number(&mut self) -> anyhow::Result<u64> {
        let offset = self.offset();
        self.put_number(0).map(|()| offset)
    }

    pub(super) fn patch_number(&mut self, offset: u64, number: u64) -> anyhow::Result<()> {
        self.patch(offset + 1, &number.to_be_bytes())
    }

    pub(super) fn put_string(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.put_number(bytes.len() as u64)?;
        self.put(bytes)
    }

    pub(super) fn select(&mut self, db: u64) -> anyhow::Result<()> {
        self.db = db;
        self.put(&[SELECT])?;
        self.put_number(db)
    }

    /// Puts all that precedes a value.
    pub(super) fn put_key(
        &mut self,
        key: &[u8],
        value_type: u8,
        deadline_ms: Option<u64>,
    ) -> anyhow::Result<()> {
        if let Some(deadline_ms) = deadline_ms {
            self.put(&[DEADLINE_MS])?;
            self.put(&deadline_ms.to_le_bytes())?;
        }
        self.put(&[value_type])?;
        self.put_string(key)
    }

    pub(super) fn put_library(&mut self, source: &[u8]) -> anyhow::Result<()> {
        self.put(&[LIBRARY])?;
        self.put_string(source)
    }

    pub(super) fn put_aux(&mut self, name: &[u8], value: &[u8]) -> anyhow::Result<()> {
        self.put(&[AUX])?;
        self.put_string(name)?;
        self.put_string(value)
    }

    /// Puts one of the [`remarks`] about a key of the selected database.
    pub(super) fn put_remark(&mut self, name: &[u8], key: &[u8], text: &str) -> anyhow::Result<()> {
        self.put_aux(name, &remarks::encode(self.db, key, text))
    }

    /// Completes the file. Its checksum is zero, which means none.
    pub(super) fn finish(mut self, name: String) -> anyhow::Result<Input> {
        self.put(&[END, 0, 0, 0, 0, 0, 0, 0, 0])?;
        self.flush()?;
        self.file.set_len(self.flushed).context(NoTemporarySpace)?;
        let mut input = Input::of_file(name, self.file)?;
        input.inventory = self.inventory;
        Ok(input)
    }
}
