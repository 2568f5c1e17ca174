//! Appends chunks and idle markers to a cluster's log.
//!
//! Several writers may overlap: committed entries are the same on every node. Each fills groups of
//! its own, so that no listing is long and a new writer finds the end in the newest groups.

use raftkv_storage::types::{Entry, INDEX_LIMIT, Index};

use super::clock::{LogClock, clock_change};
use super::entries;
use super::error::Error;
use super::folder::{Chunks, Folder};
use super::names::{CHUNK_ENTRIES_MAX, Chunk, Point};

/// One page of an S3 listing.
const GROUP_CHUNKS_MAX: usize = 1_000;

/// The writer of one leader.
#[derive(Debug)]
pub struct LogWriter {
    folder: Folder,
    end: Option<Index>,
    /// The chunk with the last entry, as listed.
    found: Option<Chunk>,
    /// The group that is being filled, and the number of its chunks.
    group: Option<(Point, usize)>,
    /// The cluster's clock offset after the last chunk.
    offset_ms: Option<i64>,
}

impl Folder {
    /// Finds the end of the log, and returns a writer.
    pub fn log_writer(&self) -> Result<LogWriter, Error> {
        let (mut end, mut found) = (None, None::<Chunk>);
        // A deposed leader may have continued the last group but one.
        for groups in self.groups()?.rchunks(2) {
            for chunk in Chunks::new(self, groups.to_vec()) {
                let chunk = chunk?;
                end = end.max(Some(chunk.last));
                if !chunk.is_marker() && found.is_none_or(|it| it.last < chunk.last) {
                    found = Some(chunk);
                }
            }
            if end.is_some() {
                break;
            }
        }
        Ok(LogWriter { folder: self.clone(), end, found, group: None, offset_ms: None })
    }
}

impl LogWriter {
    /// Returns the last index of the log that this writer has found or written. Bases do not count.
    #[must_use]
    pub fn end(&self) -> Option<Index> {
        self.end
    }

    /// Returns whether the listed log ends with a different entry at the index of this one. Then
    /// the caller's log has another history, and must not continue it. An unreadable chunk proves
    /// nothing.
    pub fn conflicts_with(&self, entry: &Entry) -> Result<bool, Error> {
        let Some(chunk) = self.found.filter(|it| it.last == entry.id.index) else {
            return Ok(false);
        };
        match self.read_last(chunk) {
            Ok(last) => Ok(last != *entry),
            Err(error) if error.is_about_object() => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn read_last(&self, chunk: Chunk) -> Result<Entry, Error> {
        let path = chunk.path();
        let download = self.folder.store.join(&path).read(chunk.bytes)?;
        let mut input = self.folder.unpack(&path, download)?;
        let mut read = |index| entries::read(&mut input, index);
        let skipped = (chunk.first..chunk.last).try_for_each(|index| read(index).map(drop));
        let last = skipped.and_then(|()| read(chunk.last));
        last.map_err(|error| Error::from_io(&self.folder.url(&path), error))
    }

    /// Stores consecutive committed entries, and returns the stored size. `clock_offset_ms` is the
    /// cluster's. After an error the call can be repeated.
    pub fn put_chunk(&mut self, entries: &[Entry], clock_offset_ms: i64) -> Result<u64, Error> {
        let is_consecutive = entries.windows(2).all(|it| it[0].id.index + 1 == it[1].id.index);
        assert!(is_consecutive, "the entries of a chunk must be consecutive");
        let sets_clock = |entry: &Entry| clock_change(entry).is_some();
        // The caller's offset may be from after a change that is among these entries.
        let earlier = self.offset_ms.filter(|_| entries.iter().any(sets_clock));
        let mut clock = LogClock { time_ms: 0, offset_ms: earlier.unwrap_or(clock_offset_ms) };
        let mut bytes = 0;
        // A change of the clock gets a chunk of its own, so that names show the times around it.
        let runs = entries.chunk_by(|one, next| !sets_clock(one) && !sets_clock(next));
        for part in runs.flat_map(|run| run.chunks(CHUNK_ENTRIES_MAX)) {
            part.iter().for_each(|entry| clock.advance(entry));
            let end = Point { index: part[part.len() - 1].id.index, time_ms: clock.time_ms };
            bytes += self.put(part, end, sets_clock(&part[0]))?;
        }
        self.offset_ms = Some(clock.offset_ms);
        Ok(bytes)
    }

    /// Records that no entry after `index` was committed by `time_ms`.
    pub fn put_marker(&mut self, index: Index, time_ms: u64) -> Result<(), Error> {
        self.put(&[], Point { index, time_ms }, false).map(drop)
    }

    fn put(&mut self, entries: &[Entry], end: Point, sets_clock: bool) -> Result<u64, Error> {
        let Point { index: last, time_ms } = end;
        assert!(last < INDEX_LIMIT, "index {last} is beyond the limit");
        let first = last + 1 - entries.len() as u64;
        let open = self.group.filter(|(it, count)| it.index <= first && *count < GROUP_CHUNKS_MAX);
        let (group, count) = open.unwrap_or((Point { index: first, time_ms }, 0));
        // Failed attempts stay in the group too: each could otherwise leave a folder behind.
        self.group = Some((group, count));
        let path = Chunk { first, last, time_ms, sets_clock, group, bytes: 0 }.path();
        let mut packer = self.folder.create(&path)?;
        let upload = entries
            .iter()
            .try_for_each(|entry| entries::write(&mut packer, entry))
            .and_then(|()| packer.finish())
            .map_err(|error| Error::from_io(&self.folder.url(&path), error))?;
        let bytes = upload.finish()?;
        (self.group, self.end) = (Some((group, count + 1)), self.end.max(Some(last)));
        Ok(bytes)
    }
}
