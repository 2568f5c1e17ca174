//! Snapshot receiver: stores a leader's snapshot chunk by chunk (§7).
//!
//! The whole file is verified before use. No existing file changes until [`Received::install`], and
//! a transfer that is dropped earlier removes its temporary file.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use super::reader::SnapshotReader;
use super::writer::Temporary;
use crate::disk::error::Error;
use crate::disk::fs::{self, FileWriter, Place};
use crate::types::SnapshotMeta;

/// Receives the bytes of a snapshot file, in order.
pub struct SnapshotReceiver {
    dir: Place,
    temporary: Temporary,
    file: FileWriter,
    meta: SnapshotMeta,
    limit: u64,
    failed: bool,
}

impl SnapshotReceiver {
    /// Starts receiving a snapshot with the metadata that the leader has announced.
    pub fn create(dir: impl Into<Place>, meta: &SnapshotMeta) -> Result<Self, Error> {
        Self::with_limit(dir, meta, super::SNAPSHOT_BYTES_MAX)
    }

    /// As [`SnapshotReceiver::create`], with another limit on the file size.
    pub fn with_limit(
        dir: impl Into<Place>,
        meta: &SnapshotMeta,
        limit: u64,
    ) -> Result<Self, Error> {
        let dir = dir.into();
        dir.create_dir()?;
        // Names are unique, because the file of an aborted transfer may still exist when it is
        // retried.
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = super::file_name(meta.last);
        let place = dir.join(format!("{name}-received-{number}{}", fs::TEMPORARY));
        let file = place.create()?;
        let temporary = Temporary::new(place);
        let file = FileWriter::new(file).map_err(Error::io("write", temporary.place()))?;
        Ok(Self { dir, temporary, file, meta: meta.clone(), limit, failed: false })
    }

    /// Returns the offset that the next chunk must have.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.file.offset()
    }

    /// Writes the next chunk. A chunk at the wrong offset, or beyond the size limit, is refused and
    /// changes nothing.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        let next = self.offset();
        if offset != next {
            let reason = format!("snapshot chunk out of order: offset {offset}, expected {next}");
            return Err(Error::refused(self.temporary.place(), reason));
        }
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > self.limit) {
            let reason = format!("snapshot exceeds the limit of {} bytes", self.limit);
            return Err(Error::refused(self.temporary.place(), reason));
        }
        if self.failed {
            let reason = "an earlier chunk could not be written";
            return Err(Error::refused(self.temporary.place(), reason));
        }
        let written = self.file.write(bytes);
        self.failed = written.is_err();
        written.map_err(Error::io("write", self.temporary.place()))
    }

    /// Syncs the file, and has the caller's closure read it to the end, which verifies it. It keeps
    /// its temporary name.
    pub fn finish<T>(
        self,
        read: impl FnOnce(&mut SnapshotReader) -> io::Result<T>,
    ) -> Result<(Received, T), Error> {
        let place = self.temporary.place().clone();
        if self.failed {
            return Err(Error::refused(&place, "an earlier chunk could not be written"));
        }
        self.file.finish().map_err(Error::io("write", &place))?;
        let mut reader = SnapshotReader::open(&place)?;
        let meta = reader.meta().clone();
        if meta != self.meta {
            let reason =
                format!("snapshot has metadata {meta:?}, but the leader announced {:?}", self.meta);
            return Err(Error::refused(&place, reason));
        }
        let state = read(&mut reader).map_err(Error::reading(&place))?;
        if !reader.has_ended() {
            return Err(Error::refused(&place, "snapshot is unverified: not read to the end"));
        }
        let received =
            Received { place, meta, feature_level: 1, dir: self.dir, temporary: self.temporary };
        Ok((received, state))
    }
}

/// A received snapshot that is verified and durable, but not yet installed.
#[derive(Debug)]
pub struct Received {
    /// The file, under its temporary name.
    pub place: Place,
    /// Its metadata.
    pub meta: SnapshotMeta,
    /// The cluster feature level of its contents. The caller that decodes them sets it.
    pub feature_level: u32,
    dir: Place,
    temporary: Temporary,
}

impl Received {
    /// Durably renames the file to its final name. The log must be reset only afterwards.
    pub fn install(mut self) -> Result<Place, Error> {
        let place = super::publish(&self.dir, &self.place, self.meta.last)?;
        self.temporary.keep();
        Ok(place)
    }
}
