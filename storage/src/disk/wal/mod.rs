//! Write-ahead log (WAL) for Raft's hard state and entries.
//!
//! Both go into one log, so one sync covers them in order. The log is a chain of segments:
//! preallocated files of fixed length, which are memory-mapped while they are written.
//!
//! ```text
//!   0000000000000007-00000000000000000412.wal        sequence, index of the preceding entry
//!   +--------+---------+---------+-------+- - - - - - - - - - -+
//!   | header | batch 9 | batch 10| …     | zeros, or old bytes |
//!   +--------+---------+---------+-------+- - - - - - - - - - -+
//!   4096 B    one atomic batch per sync
//! ```
//!
//! The path of a write:
//!
//! 1. [`Wal::append`] copies records into the mapping. Recovery would still ignore them.
//! 2. [`Wal::sync`] stores the batch header before them and syncs. Only now may they be
//!    acknowledged.
//! 3. When a segment is full, the log rolls over to a preallocated one. The full one is synced
//!    first, so only the last segment can be torn.
//! 4. Once a snapshot covers whole segments, [`Wal::compact`] removes them and recycles their
//!    files.
//!
//! A record that exceeds a segment gets an *oversized* one, which is made when the record arrives
//! and is never recycled. So a high limit on records costs no disk space until it is used.
//!
//! The log is append-only, even for truncation: on replay, an entry at or below the last index
//! replaces the tail. After a failed sync the disk contents are unknown, so the log is poisoned and
//! never syncs again.
//!
//! All calls block, possibly indefinitely, so a dedicated thread owns the log. Other threads can
//! read entries back through a [`Reader`].
//!
//! Reading order: this file, `record`, `batch`, `header`, `segment`, `prepare`, `recovery`,
//! `reader`.

mod batch;
mod header;
mod inspect;
mod outline;
mod prepare;
mod reader;
mod record;
mod recovery;
mod segment;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher};

use tracing::warn;

use self::header::{HEADER, Header};
pub use self::inspect::inspect;
use self::outline::Outline;
use self::prepare::{Prepared, Preparer};
pub use self::reader::Reader;
use self::record::Encoded;
use self::segment::Segment;
use super::error::Error;
use super::fs::{self, Place};
use crate::types::{ClusterId, Entry, EntryId, HardState, Index, NodeId};

/// The minimum segment size. Small segments are for tests.
pub const SEGMENT_BYTES_MIN: usize = 16 * 1024;

/// The maximum segment size. Recovery reads one whole segment into memory.
pub const SEGMENT_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Options for opening the log.
#[derive(Clone, Debug)]
pub struct WalOptions {
    /// The size of new segments: a multiple of 4096. Existing segments keep their size.
    pub segment_bytes: usize,
    /// The owner of the log. A log of another node is refused.
    pub node: NodeId,
    /// Whether to use background threads: one preallocates the next segment, and one reads the
    /// snapshot while the log is opened. Without them, the order of disk operations is
    /// deterministic.
    pub uses_threads: bool,
}

impl WalOptions {
    /// Returns the options of a node, with segments of 64 MiB.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self { segment_bytes: 64 * 1024 * 1024, node, uses_threads: true }
    }
}

/// A record to append.
#[derive(Clone, Copy, Debug)]
pub enum Record<'a> {
    /// The term and vote from now on.
    HardState(HardState),
    /// The next entry, or one at a lower index, which replaces the entries from that index on.
    Entry(&'a Entry),
    /// A snapshot was installed: the log is empty after this entry.
    Reset(EntryId),
    /// This many zero bytes.
    Padding(usize),
}

/// The contents of the log when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The latest term and vote.
    pub hard_state: HardState,
    /// The entry right before the first one.
    pub base: EntryId,
    /// The entries, without a gap.
    pub entries: Vec<Entry>,
}

/// A full segment. Not mapped.
struct Sealed {
    place: Place,
    /// It was full when the log was opened.
    is_recovered: bool,
    /// The highest index in this or an earlier segment, including overwritten entries.
    highest: Index,
}

/// The log. Owned by the disk thread.
pub struct Wal {
    dir: Place,
    options: WalOptions,
    /// Oldest first.
    sealed: VecDeque<Sealed>,
    active: Segment,
    preparer: Preparer,
    outline: Outline,
    hard_state: HardState,
    cluster: Option<ClusterId>,
    /// The sequence number of the open batch, or of the next one.
    next_batch: u64,
    poison: Option<Error>,
    /// The bytes appended since [`Wal::trim_spares`].
    appended_bytes: usize,
    /// Whether nothing was appended since [`Wal::set_idle`].
    is_idle: bool,
    /// See [`Wal::allow_commands_of`].
    oversized_bytes_max: usize,
    reader: Reader,
    /// The lowest index that the open batch writes.
    lowest: Option<Index>,
    /// The bytes appended since the last commit mark.
    unmarked_bytes: usize,
}

/// A record that is about to be stored, with the cut that precedes it, if any.
struct Planned<'a> {
    record: Record<'a>,
    cut: Option<EntryId>,
    encoded: Encoded<'a>,
}

impl Planned<'_> {
    fn len(&self) -> usize {
        self.encoded.len() + if self.cut.is_some() { record::HEAD } else { 0 }
    }
}

impl Wal {
    /// Opens or creates the log in this directory. Returns its contents: everything that was
    /// synced, and possibly some later records. All of it is durable.
    pub fn open(dir: impl Into<Place>, options: WalOptions) -> Result<(Self, Recovered), Error> {
        Self::open_within(dir, options, usize::MAX)
    }

    /// As [`Wal::open`], but returns only about the newest `memory_bytes` of entries, and all that
    /// are not marked as [committed](Wal::append_with_commit). [`Wal::reader`] reads the others.
    pub fn open_within(
        dir: impl Into<Place>,
        options: WalOptions,
        memory_bytes: usize,
    ) -> Result<(Self, Recovered), Error> {
        let dir = dir.into();
        let bytes = options.segment_bytes;
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes)
            || !bytes.is_multiple_of(fs::PAGE)
        {
            let reason =
                format!("invalid segment size {bytes}: expected 16 KiB to 1 GiB, in 4 KiB steps");
            return Err(Error::refused(&dir, reason));
        }
        dir.create_dir()?;
        let mut preparer = Preparer::new(&dir, bytes);
        preparer.take_over()?;
        let found = recovery::recover(&dir, options.node, memory_bytes)?;
        let mut replay = found.replay;
        let active = if let Some((place, header, end, highest)) = found.last {
            Segment::resume(place, header, end, highest)?
        } else {
            preparer.ensure_first()?;
            let header = Header {
                version: header::VERSION,
                sequence: 1,
                segment_bytes: bytes as u64,
                salt: salt(),
                first_batch: replay.next_batch,
                base: EntryId::default(),
                hard_state: HardState::default(),
                node: options.node,
                cluster: None,
            };
            Segment::create(&dir, &preparer.take(), header)?
        };
        let mut wal = Self {
            reader: Reader::new(dir.clone(), std::mem::take(&mut replay.extents)),
            dir,
            options,
            sealed: found.sealed.into(),
            active,
            preparer,
            outline: replay.outline.clone(),
            hard_state: replay.hard_state,
            cluster: replay.cluster,
            next_batch: replay.next_batch,
            poison: None,
            appended_bytes: 0,
            is_idle: false,
            oversized_bytes_max: 0,
            lowest: None,
            unmarked_bytes: 0,
        };
        wal.sealed.iter().for_each(|sealed| sealed.place.watch(fs::Check::Periodic));
        wal.active.place.watch(fs::Check::EverySync);
        wal.prepare();
        Ok((wal, replay.into_recovered()))
    }

    /// Returns a reader of the synced entries.
    #[must_use]
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// Accepts commands of up to `bytes`, and at most 512 MiB, even if they exceed a segment.
    pub fn allow_commands_of(&mut self, bytes: usize) {
        self.oversized_bytes_max = bytes.min(SEGMENT_BYTES_MAX / 2) + 2 * record::HEAD;
    }

    /// Appends records in order. They are durable when [`Wal::sync`] has returned, or earlier.
    ///
    /// After a no-space or `TooLarge` error the log is unchanged and usable. A no-space error can
    /// be retried.
    ///
    /// # Panics
    ///
    /// If an entry neither follows the last one nor replaces an existing one.
    pub fn append(&mut self, records: &[Record<'_>]) -> Result<(), Error> {
        self.append_with_commit(records, 0)
    }

    /// As [`Wal::append`], where the resulting log is committed up to an index. That is stored 64
    /// times per segment, for [`Wal::open_within`].
    pub fn append_with_commit(
        &mut self,
        records: &[Record<'_>],
        committed: Index,
    ) -> Result<(), Error> {
        self.check()?;
        if std::mem::take(&mut self.is_idle) {
            self.dir.set_idle(false);
        }
        let mut planned = self.plan(records)?;
        self.unmarked_bytes += planned.iter().map(Planned::len).sum::<usize>();
        if committed > 0 && self.unmarked_bytes >= self.options.segment_bytes / 64 {
            let encoded = Encoded::commit_mark(committed);
            planned.push(Planned { record: Record::Padding(0), cut: None, encoded });
            self.unmarked_bytes = 0;
        }
        let (regular, oversized) = self.plan_rolls(&planned);
        self.preparer.ensure(regular)?;
        let mut oversized = self.preparer.make_oversized(&oversized)?.into_iter();
        for planned in planned {
            if !self.active.fits(planned.len()) {
                let file = self.oversized_length(&planned).and_then(|_| oversized.next());
                let rolled = self.roll(file);
                self.poison_on_error(rolled)?;
            }
            let stored = self.put(&planned);
            self.poison_on_error(stored)?;
            self.appended_bytes = self.appended_bytes.saturating_add(planned.len());
        }
        self.prepare();
        Ok(())
    }

    /// Starts preallocating the next segment when it is due.
    fn prepare(&mut self) {
        let (position, length) = self.active.position();
        if self.options.uses_threads
            && let Err(error) = self.preparer.start(position, length)
        {
            // The roll-over tries again, and returns the error then.
            warn!(%error, "cannot start preallocating the next log segment; will retry");
        }
    }

    /// Waits up to two seconds for the next segment if it is overdue, as it may be after a restart.
    /// Otherwise the first writes would block on it.
    pub fn wait_for_next_segment(&mut self) {
        let (position, length) = self.active.position();
        if prepare::is_due(position, length) {
            self.preparer.wait();
        }
    }

    /// Makes all appended records durable. After an error, every later call fails with that error.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.check()?;
        let synced = self.sync_active();
        self.poison_on_error(synced)
    }

    /// Durably appends a padding batch, which proves that the previous batch was synced. Without
    /// it, corruption of the last batch would look like a torn write.
    ///
    /// A marker in the same sector as the end of that batch would be lost with it. So one batch
    /// pads to the end of the page, and a second one follows.
    pub fn mark(&mut self) -> Result<(), Error> {
        let rest = self.active.end().next_multiple_of(fs::PAGE) - self.active.end();
        if rest > 0 {
            self.append(&[Record::Padding(rest.saturating_sub(batch::SHORTEST))])?;
            self.sync()?;
        }
        self.append(&[Record::Padding(0)])?;
        self.sync()
    }

    /// Returns whether a sync or a roll-over has failed. Nothing can be appended after that, and
    /// even a no-space error is permanent.
    #[must_use]
    pub fn is_poisoned(&self) -> bool {
        self.poison.is_some()
    }

    /// Removes the segments whose entries are all at or below this index, oldest first. A durable
    /// snapshot must cover them.
    pub fn compact(&mut self, through: Index) -> Result<(), Error> {
        self.compact_at_most(through, usize::MAX).map(drop)
    }

    /// As [`Wal::compact`], but stops after `segments_max`. Returns how many it removed.
    pub fn compact_at_most(&mut self, through: Index, segments_max: usize) -> Result<usize, Error> {
        self.check()?;
        let (mut oldest, mut count) = (None, 0);
        while let Some(sealed) = self.sealed.front()
            && sealed.highest <= through
            && count < segments_max
        {
            if sealed.is_recovered
                && let Ok(file) = sealed.place.open()
            {
                // Recovery read it, so it is in the page cache as large folios; see [`fs::PAGE`].
                file.drop_cache(u64::MAX);
            }
            // Each removal is durable before the next one starts, so the remaining segments never
            // have a gap.
            let removed = self.preparer.retire(&sealed.place);
            oldest = Some(sealed.highest);
            self.poison_on_error(removed)?;
            self.sealed.pop_front();
            count += 1;
        }
        if let Some(highest) = oldest {
            self.outline.forget_through(highest.min(self.outline.last().index));
            self.reader.extents().forget_through(self.outline.base());
        }
        Ok(count)
    }

    /// Removes the spare segment files that the log will not need soon. Call it every few seconds:
    /// it keeps enough for twelve such periods at the last one's rate, and none if that was low.
    pub fn trim_spares(&mut self) {
        let (appended, segment) =
            (std::mem::take(&mut self.appended_bytes), self.options.segment_bytes);
        let is_slow = appended < segment / 64;
        self.preparer.trim(if is_slow { 0 } else { appended.saturating_mul(12).div_ceil(segment) });
    }

    /// Takes the free space on the disk. With more of it, more segments are kept for reuse.
    pub fn set_free_bytes(&mut self, bytes: u64) {
        self.preparer.set_free_bytes(bytes);
    }

    /// Lets the file system free removed files faster, until the next append.
    pub fn set_idle(&mut self) {
        self.is_idle = true;
        self.dir.set_idle(true);
    }

    /// Sets the cluster id for the headers of new segments.
    ///
    /// # Panics
    ///
    /// If the log already has another id. A server never changes its cluster.
    pub fn set_cluster(&mut self, cluster: ClusterId) {
        let known = *self.cluster.get_or_insert(cluster);
        assert!(known == cluster, "cluster id must not change from {known} to {cluster}");
    }

    /// Returns the cluster id of the log, if it is known.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the number of the active segment. The first is 1.
    #[must_use]
    pub fn segment(&self) -> u64 {
        self.active.header.sequence
    }

    /// Returns the size of the largest command that is accepted.
    #[must_use]
    pub fn max_record_bytes(&self) -> usize {
        self.limit() - 2 * record::HEAD
    }

    /// Returns the largest record size.
    fn limit(&self) -> usize {
        self.regular_limit().max(self.oversized_bytes_max)
    }

    /// Returns the length of the segment for a record that exceeds a regular one. Its spare space
    /// takes the following writes while the next segment is prepared.
    fn oversized_length(&self, planned: &Planned<'_>) -> Option<usize> {
        let spare = (self.options.segment_bytes / 16).max(fs::PAGE);
        (planned.len() > self.regular_limit())
            .then(|| (HEADER + planned.len() + spare).next_multiple_of(fs::PAGE))
    }

    /// Returns the largest record size that always fits into a new regular segment. A record of
    /// more than half a segment may have to wait while the next segment is prepared.
    fn regular_limit(&self) -> usize {
        let segment_bytes = self.options.segment_bytes;
        segment_bytes - (segment_bytes / 2).min(1 << 20)
    }

    /// Determines what each record overwrites, and validates all records before any is stored.
    fn plan<'a>(&self, records: &[Record<'a>]) -> Result<Vec<Planned<'a>>, Error> {
        let mut outline = self.outline.clone();
        let mut planned = Vec::with_capacity(records.len());
        for record in records {
            let cut = match record {
                Record::Entry(entry) => {
                    let cut = replaced(&outline, entry.id);
                    if let Some(id) = cut {
                        outline.cut(id);
                    }
                    outline.push(entry.id);
                    cut
                }
                Record::Reset(id) => {
                    outline = Outline::empty_after(*id);
                    None
                }
                Record::HardState(_) | Record::Padding(_) => None,
            };
            let next = Planned { record: *record, cut, encoded: Encoded::new(record) };
            if let Record::Entry(entry) = record
                && next.len() > self.limit()
            {
                let (id, bytes, limit) = (entry.id, next.len(), self.limit());
                return Err(Error::TooLarge { id, bytes, limit });
            }
            planned.push(next);
        }
        Ok(planned)
    }

    /// Returns the new segments that these records need: the number of regular ones, and the
    /// lengths of the oversized ones.
    fn plan_rolls(&self, planned: &[Planned<'_>]) -> (usize, Vec<usize>) {
        let (mut position, mut length) = self.active.position();
        let (mut regular, mut oversized) = (0, Vec::new());
        for next in planned {
            if batch::align(position + next.len()) > length {
                let own_length = self.oversized_length(next);
                regular += usize::from(own_length.is_none());
                oversized.extend(own_length);
                position = HEADER + batch::HEAD;
                length = own_length.unwrap_or(self.options.segment_bytes);
            }
            position += next.len();
        }
        (regular, oversized)
    }

    fn put(&mut self, planned: &Planned<'_>) -> Result<(), Error> {
        if let Some(id) = planned.cut {
            self.active.put(&Encoded::cut(id), self.next_batch)?;
            self.outline.cut(id);
        }
        self.active.put(&planned.encoded, self.next_batch)?;
        match planned.record {
            Record::HardState(hard_state) => self.hard_state = hard_state,
            Record::Entry(entry) => {
                self.outline.push(entry.id);
                self.lowest = Some(entry.id.index.min(self.lowest.unwrap_or(Index::MAX)));
            }
            Record::Reset(id) => self.outline = Outline::empty_after(id),
            Record::Padding(_) => {}
        }
        self.active.highest = self.active.highest.max(self.outline.last().index);
        Ok(())
    }

    fn sync_active(&mut self) -> Result<(), Error> {
        let start = self.active.end();
        if self.active.sync()? {
            let (header, bytes) = (&self.active.header, start..self.active.end());
            self.reader.extents().add(header, bytes, self.lowest.take(), &self.outline);
            self.next_batch = self
                .next_batch
                .checked_add(1)
                .ok_or_else(|| Error::refused(&self.dir, "batch sequence number overflow"))?;
        }
        Ok(())
    }

    /// Continues in an oversized file, or else in the next regular one. The full segment is synced
    /// first, so that only the last one can be torn.
    fn roll(&mut self, oversized: Option<Prepared>) -> Result<(), Error> {
        self.sync_active()?;
        let file = oversized.unwrap_or_else(|| self.preparer.take());
        let sequence = self.active.header.sequence.checked_add(1);
        let header = Header {
            version: header::VERSION,
            sequence: sequence
                .ok_or_else(|| Error::refused(&self.dir, "segment sequence number overflow"))?,
            segment_bytes: file.bytes as u64,
            salt: salt(),
            first_batch: self.next_batch,
            base: self.outline.last(),
            hard_state: self.hard_state,
            node: self.options.node,
            cluster: self.cluster,
        };
        let next = Segment::create(&self.dir, &file, header)?;
        let full = std::mem::replace(&mut self.active, next);
        let Segment { place, highest, .. } = full;
        // The sealed segment may hold records that are not acknowledged yet.
        self.dir.check_watched(fs::Check::EverySync)?;
        place.watch(fs::Check::Periodic);
        self.active.place.watch(fs::Check::EverySync);
        self.sealed.push_back(Sealed { place, is_recovered: false, highest });
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        self.poison.as_ref().map_or(Ok(()), |error| Err(error.duplicate()))
    }

    fn poison_on_error(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        if let Err(error) = &result {
            self.poison = Some(error.duplicate());
        }
        result
    }
}

/// Reads a log without changing it. Returns its contents and the number of its last segment.
pub fn read(dir: &Place, node: NodeId) -> Result<(Recovered, u64), Error> {
    read_within(dir, node, usize::MAX).map(|(recovered, last, _)| (recovered, last))
}

/// As [`read`], with the limit of [`Wal::open_within`], and a reader for the other entries.
pub fn read_within(
    dir: &Place,
    node: NodeId,
    memory_bytes: usize,
) -> Result<(Recovered, u64, Reader), Error> {
    let segments = if dir.is_present()? { recovery::segments(dir)? } else { Vec::new() };
    let last = segments.last().map_or(0, |(name, _)| name.sequence);
    let (mut replay, mut buffer) =
        (recovery::Replay::new(Some(node)).within(memory_bytes), Vec::new());
    for (name, path) in &segments {
        recovery::read(path, *name, &mut buffer)?;
        replay.segment(path, &buffer, name.sequence == last, &mut |_| Ok(()))?;
    }
    let reader = Reader::new(dir.clone(), std::mem::take(&mut replay.extents));
    Ok((replay.into_recovered(), last, reader))
}

/// Durably replaces a closed log by one that is empty after `base`. Not atomic, but repeatable.
pub(crate) fn replace(dir: &Place, node: NodeId, base: EntryId) -> Result<(), Error> {
    dir.purge_files(|name| {
        matches!(header::parse_name(name), Some(Ok(_))) || prepare::is_temporary(name)
    })?;
    // The node continues in segments of its configured size.
    let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, node, uses_threads: false };
    let (mut wal, _) = Wal::open(dir, options)?;
    let hard_state = HardState { term: base.term, vote: None };
    wal.append(&[Record::HardState(hard_state), Record::Reset(base)])?;
    wal.sync()?;
    wal.mark()
}

/// Returns the last entry that is kept when this one is appended, or `None` if nothing is
/// overwritten.
fn replaced(outline: &Outline, id: EntryId) -> Option<EntryId> {
    if outline.is_next(id) {
        return None;
    }
    let before = id.index.checked_sub(1).and_then(|index| outline.id_at(index));
    assert!(before.is_some(), "entry {id} neither follows {} nor replaces one", outline.last());
    before
}

/// Returns the random salt of a new segment.
fn salt() -> u64 {
    std::hash::RandomState::new().build_hasher().finish()
}
