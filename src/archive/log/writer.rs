//! Appends chunks and idle markers to a cluster's log.
//!
//! Several writers may overlap: committed entries are the same on every node. Each fills groups of
//! its own, so that no listing is long and a new writer finds the end in the newest groups.

use raftkv_storage::types::{Entry, INDEX_LIMIT, Index};

use super::survey::{KnownObjects, Survey};
use crate::error::Error;
use crate::folder::{Chunks, Folder};
use crate::objects::clock::{LogClock, clock_change};
use crate::objects::entries;
use crate::objects::names::{Base, CHUNK_ENTRIES_MAX, Chunk, Point};

/// One page of an S3 listing.
const GROUP_CHUNKS_MAX: usize = 1_000;

/// The writer of one leader.
#[derive(Debug)]
pub struct LogWriter {
    folder: Folder,
    end: Option<Index>,
    /// The objects seen or written so far; `None` until a survey has been accepted.
    known: Option<KnownObjects>,
    /// A lower bound on the timestamp in the name of this writer's first group.
    started_ms: u64,
    /// The group that is being filled, and the number of its chunks.
    group: Option<(Point, usize)>,
    /// The cluster's clock offset after the last chunk.
    offset_ms: Option<i64>,
}

impl Folder {
    /// Finds the end of the log, and returns a writer.
    pub fn log_writer(&self) -> Result<LogWriter, Error> {
        let mut end = None;
        // A deposed leader may have continued the last group but one.
        for groups in self.groups()?.rchunks(2) {
            for chunk in Chunks::new(self, groups.to_vec()) {
                end = end.max(Some(chunk?.last));
            }
            if end.is_some() {
                break;
            }
        }
        let folder = self.clone();
        Ok(LogWriter { folder, end, known: None, started_ms: 0, group: None, offset_ms: None })
    }
}

impl LogWriter {
    /// Returns the last index of the log that this writer has found or written. Bases do not count.
    #[must_use]
    pub fn end(&self) -> Option<Index> {
        self.end
    }

    /// Puts at least this time in the first group's name, to keep it apart from other writers'.
    #[must_use]
    pub fn started_at(self, started_ms: u64) -> Self {
        Self { started_ms, ..self }
    }

    /// Lists the changes since the last accepted survey. `own` are the bases that the caller has
    /// stored since the last call.
    pub fn survey(&mut self, own: &[Base]) -> Result<Survey, Error> {
        if let Some(known) = &mut self.known {
            own.iter().for_each(|base| known.add_base(*base));
        }
        Survey::take(&self.folder, self.known.as_ref())
    }

    /// Makes `survey` the baseline of the next survey. The writer must not have stored anything
    /// since `survey` was taken.
    pub fn accept(&mut self, survey: Survey) {
        self.known = Some(survey.into_known());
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
        let group_ms = time_ms.max(std::mem::take(&mut self.started_ms));
        let (group, count) = open.unwrap_or((Point { index: first, time_ms: group_ms }, 0));
        // Failed attempts stay in the group too: each could otherwise leave a folder behind.
        self.group = Some((group, count));
        let chunk = Chunk { first, last, time_ms, sets_clock, group, bytes: 0 };
        let path = chunk.path();
        let mut packer = self.folder.create(&path)?;
        let upload = entries
            .iter()
            .try_for_each(|entry| entries::write(&mut packer, entry))
            .and_then(|()| packer.finish())
            .map_err(|error| Error::from_io(&self.folder.url(&path), error))?;
        let bytes = upload.finish()?;
        self.known.iter_mut().for_each(|known| known.add_chunk(Chunk { bytes, ..chunk }));
        (self.group, self.end) = (Some((group, count + 1)), self.end.max(Some(last)));
        Ok(bytes)
    }
}
