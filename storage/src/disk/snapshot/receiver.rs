//! Snapshot receiver: stores a leader's snapshot chunk by chunk (§7).
//!
//! The whole file is verified before use. No existing file changes until [`Received::install`], and
//! a transfer that is dropped earlier removes its temporary file.

use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::format::{Blocks, SNAPSHOT};
use super::reader::SnapshotReader;
use super::writer::Temporary;
use crate::disk::error::Error;
use crate::disk::fs::{self, DirectReader, FileWriter, Place};
use crate::types::SnapshotMeta;

/// Receives the bytes of a snapshot file, in order.
pub struct SnapshotReceiver {
    dir: Place,
    temporary: Temporary,
    meta: SnapshotMeta,
    file: IncomingFile,
}

struct IncomingFile {
    place: Place,
    writer: FileWriter,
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
        let writer = FileWriter::new(file).map_err(Error::io("write", temporary.place()))?;
        let file = IncomingFile { place: temporary.place().clone(), writer, limit, failed: false };
        Ok(Self { dir, temporary, meta: meta.clone(), file })
    }

    /// Returns the offset that the next chunk must have.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.file.writer.offset()
    }

    /// Writes the next chunk. A chunk at the wrong offset, or beyond the size limit, is refused and
    /// changes nothing.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        self.file.write(offset, bytes)
    }

    /// Syncs the file, and has the caller's closure read it to the end, which verifies it. It keeps
    /// its temporary name.
    pub fn finish<T>(
        self,
        read: impl FnOnce(&mut SnapshotReader) -> io::Result<T>,
    ) -> Result<(Received, T), Error> {
        self.file.finish()?;
        let reader = SnapshotReader::open(self.temporary.place())?;
        decode(reader, &self.meta, (self.dir, self.temporary), read)
    }

    /// As [`SnapshotReceiver::finish`], but while chunks still arrive. `read` gets each part of the
    /// file from the disk as soon as it is written, so decoding overlaps with the transfer.
    ///
    /// `next_chunk` waits for a chunk, and returns it with its offset, or `None` after the last
    /// one. Its argument is the time that the disk has taken since its previous call.
    pub fn finish_from<T>(
        self,
        next_chunk: impl FnMut(Duration) -> io::Result<Option<(u64, Bytes)>> + Send + 'static,
        read: impl FnOnce(&mut SnapshotReader) -> io::Result<T>,
    ) -> Result<(Received, T), Error> {
        let place = self.temporary.place();
        let reader = DirectReader::new(place.open()?).map_err(Error::io("read", place))?;
        let file = ReadBack {
            file: Some(self.file),
            is_synced: false,
            next_chunk,
            reader,
            offset: 0,
            busy: Duration::ZERO,
        };
        let reader = SnapshotReader::new(Blocks::begin(SNAPSHOT, place, Box::new(file))?);
        decode(reader, &self.meta, (self.dir, self.temporary), read)
    }
}

/// Has `read` decode the file to its end, after checking it against the `announced` metadata.
fn decode<T>(
    mut reader: SnapshotReader,
    announced: &SnapshotMeta,
    (dir, temporary): (Place, Temporary),
    read: impl FnOnce(&mut SnapshotReader) -> io::Result<T>,
) -> Result<(Received, T), Error> {
    let (place, meta) = (temporary.place().clone(), reader.meta().clone());
    if meta != *announced {
        let reason =
            format!("snapshot has metadata {meta:?}, but the leader announced {announced:?}");
        return Err(Error::refused(&place, reason));
    }
    let state = read(&mut reader).map_err(Error::reading(&place))?;
    if !reader.has_ended() {
        return Err(Error::refused(&place, "snapshot is unverified: not read to the end"));
    }
    Ok((Received { place, meta, feature_level: 1, dir, temporary }, state))
}

impl IncomingFile {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        let next = self.writer.offset();
        if offset != next {
            let reason = format!("snapshot chunk out of order: offset {offset}, expected {next}");
            return Err(Error::refused(&self.place, reason));
        }
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > self.limit) {
            let reason = format!("snapshot exceeds the limit of {} bytes", self.limit);
            return Err(Error::refused(&self.place, reason));
        }
        if self.failed {
            let reason = "an earlier chunk could not be written";
            return Err(Error::refused(&self.place, reason));
        }
        let written = self.writer.write(bytes);
        self.failed = written.is_err();
        written.map_err(Error::io("write", &self.place))
    }

    fn finish(self) -> Result<(), Error> {
        if self.failed {
            return Err(Error::refused(&self.place, "an earlier chunk could not be written"));
        }
        self.writer.finish().map_err(Error::io("write", &self.place))
    }
}

/// Reads a file from the disk, and receives more of it whenever it has caught up. It reaches the
/// end only after the file is complete and synced.
struct ReadBack<F> {
    /// `None` once it is complete, or after an error.
    file: Option<IncomingFile>,
    is_synced: bool,
    next_chunk: F,
    reader: DirectReader,
    offset: u64,
    /// The time spent on the disk since the last call of `next_chunk`.
    busy: Duration,
}

impl<F: FnMut(Duration) -> io::Result<Option<(u64, Bytes)>>> Read for ReadBack<F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while let Some(mut file) = self.file.take_if(|it| it.writer.written() <= self.offset) {
            let chunk = (self.next_chunk)(std::mem::take(&mut self.busy))?;
            let started = Instant::now();
            let result = match chunk {
                Some((offset, chunk)) => {
                    file.write(offset, &chunk).map(|()| self.file = Some(file))
                }
                None => file.finish().map(|()| self.is_synced = true),
            };
            result.map_err(io::Error::other)?;
            self.busy += started.elapsed();
        }
        if self.file.is_none() && !self.is_synced {
            return Err(io::Error::other("the transfer has failed"));
        }
        let started = Instant::now();
        let read = self.reader.read(bytes)?;
        self.offset += read as u64;
        self.busy += started.elapsed();
        Ok(read)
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
