//! WAL recovery: replays the segments, and tells torn writes from corruption.
//!
//! A batch begins only after the previous batch's sync has returned. So an invalid batch followed
//! by a valid one was once durable, and is corrupt: the log refuses to open. An invalid batch at
//! the end of the last segment is a torn write. It was never acknowledged, and is truncated.
//! [`TABLE`] lists the decision for every case.
//!
//! The last batch is followed by zeros, or by leftovers in a recycled file. The end of a sealed
//! segment is checked against the first batch number in the next segment's header.
//!
//! Corruption of the very last batch is indistinguishable from a torn write. An idle or closed log
//! therefore ends with a padding batch (`Wal::mark`).

use std::io::Read;
use std::path::Path;

use tracing::warn;

use super::batch::{self, WalBatch};
use super::header::{self, HEADER, Header, SegmentName};
use super::outline::Outline;
use super::reader::Extents;
use super::record::{self, Decoded};
use super::{Recovered, Sealed};
use crate::disk::error::Error;
use crate::disk::fs::{self, FileReader, PAGE, Place};
use crate::encoding::Fields;
use crate::types::{ClusterId, Entry, HardState, Index, NodeId};

/// The state of the bytes at the position of the next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchState {
    /// A valid batch with the expected sequence number.
    Valid,
    /// A valid batch with another sequence number.
    Skips,
    /// The header of the expected batch, without valid records.
    Torn,
    /// Anything else: no batch was begun here.
    Nothing,
}

/// The action that recovery takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The batch is part of the log.
    Keep,
    /// The segment ends here. The next segment's header, if any, names the next batch.
    End,
    /// The log ends here: the sync of this batch never returned.
    Cut,
    /// The log is not opened.
    Refuse,
}

/// One row of the table. `None` matches either value.
pub(super) struct Rule {
    pub(super) state: BatchState,
    pub(super) later_is_valid: Option<bool>,
    pub(super) last_segment: Option<bool>,
    pub(super) decision: Decision,
}

const fn rule(
    state: BatchState,
    later_is_valid: Option<bool>,
    last_segment: Option<bool>,
    decision: Decision,
) -> Rule {
    Rule { state, later_is_valid, last_segment, decision }
}

/// The recovery decision table. Exactly one rule matches each case.
pub(super) const TABLE: [Rule; 7] = [
    //   batch state   a later one is valid   last segment   decision
    rule(BatchState::Valid, None, None, Decision::Keep),
    rule(BatchState::Nothing, Some(false), None, Decision::End),
    rule(BatchState::Nothing, Some(true), None, Decision::Refuse),
    rule(BatchState::Torn, Some(false), Some(true), Decision::Cut),
    rule(BatchState::Torn, Some(true), Some(true), Decision::Refuse),
    rule(BatchState::Torn, None, Some(false), Decision::Refuse),
    rule(BatchState::Skips, None, None, Decision::Refuse),
];

/// Looks up a case. It calls `later_is_valid` only if needed, because that reads the rest of the
/// segment.
pub(super) fn decide(
    state: BatchState,
    later_is_valid: impl FnOnce() -> bool,
    last_segment: bool,
) -> Decision {
    let mut rules = TABLE.iter().filter(|rule| {
        rule.state == state && rule.last_segment.is_none_or(|last| last == last_segment)
    });
    let rule = rules.next().expect("the recovery table covers every case");
    match rule.later_is_valid {
        None => rule.decision,
        Some(valid) if valid == later_is_valid() => rule.decision,
        Some(_) => rules.next().expect("the recovery table covers every case").decision,
    }
}

/// An item that replay has found, for `inspect` to print.
pub(super) enum Seen<'a> {
    Header(&'a Header),
    Batch {
        offset: usize,
        sequence: u64,
        bytes: usize,
    },
    Record(&'a Decoded),
    /// Bytes after the last batch whose sync never returned.
    Torn {
        offset: usize,
        reason: &'static str,
    },
    End {
        offset: usize,
    },
}

/// Rebuilds the log by replaying its segments in order.
pub(super) struct Replay {
    /// The expected owner, or `None` for inspection.
    node: Option<NodeId>,
    pub(super) cluster: Option<ClusterId>,
    pub(super) outline: Outline,
    pub(super) hard_state: HardState,
    /// The newest entries. Committed ones beyond `memory_bytes` are evicted.
    pub(super) entries: Vec<Entry>,
    memory_bytes: usize,
    /// The bytes of the entries added since the last eviction.
    added_bytes: usize,
    pub(super) extents: Extents,
    /// The sequence number of the next batch.
    pub(super) next_batch: u64,
    /// The segment that was replayed last.
    header: Option<Header>,
    /// Where its batches end.
    end: usize,
    highest: Index,
}

impl Replay {
    pub(super) fn new(node: Option<NodeId>) -> Self {
        Self {
            node,
            cluster: None,
            outline: Outline::default(),
            hard_state: HardState::default(),
            entries: Vec::new(),
            memory_bytes: usize::MAX,
            added_bytes: 0,
            extents: Extents::default(),
            next_batch: 1,
            header: None,
            end: 0,
            highest: 0,
        }
    }

    /// Limits the committed entries that stay in memory.
    pub(super) fn within(self, memory_bytes: usize) -> Self {
        Self { memory_bytes, ..self }
    }

    /// Replays the next segment and returns where its batches end.
    pub(super) fn segment(
        &mut self,
        path: &Path,
        segment: &[u8],
        is_last: bool,
        see: &mut dyn FnMut(Seen<'_>) -> Result<(), Error>,
    ) -> Result<usize, Error> {
        let header = Header::decode(segment, path)?;
        see(Seen::Header(&header))?;
        self.begin(path, segment.len(), &header)?;
        let mut offset = HEADER;
        loop {
            let (state, reason, batch) = self.look(segment, &header, offset);
            let later = || batch::find_later(segment, &header, offset, self.next_batch).is_some();
            match (decide(state, later, is_last), batch) {
                (Decision::Keep, Some(batch)) => {
                    let bytes = batch.records.len();
                    see(Seen::Batch { offset, sequence: batch.sequence, bytes })?;
                    let lowest = self.batch(path, offset, &batch, see)?;
                    self.extents.add(&header, offset..batch.end, lowest, &self.outline);
                    offset = batch.end;
                }
                (Decision::End, _) => {
                    self.end = offset;
                    see(Seen::End { offset })?;
                    return Ok(offset);
                }
                (Decision::Cut, _) => {
                    see(Seen::Torn { offset, reason })?;
                    return Ok(offset);
                }
                (Decision::Refuse | Decision::Keep, _) => {
                    return Err(Error::corrupt(path, offset as u64, reason));
                }
            }
        }
    }

    /// Checks that a segment continues where the previous one ended.
    fn begin(&mut self, path: &Path, bytes: usize, header: &Header) -> Result<(), Error> {
        let corrupt = |reason: String| Err(Error::corrupt(path, 0, reason));
        if let Some(node) = self.node
            && node != header.node
        {
            let reason = format!(
                "found the log of node {}, but this node is {node}; check --data-dir and --node-id",
                header.node
            );
            return Err(Error::refused(path, reason));
        }
        if bytes as u64 != header.segment_bytes {
            let says = header.segment_bytes;
            let reason = format!("file size is {bytes} bytes, but the header specifies {says}");
            return Err(Error::corrupt(path, says.min(bytes as u64), reason));
        }
        let known = self.cluster.is_some();
        if known && header.cluster != self.cluster {
            let reason = "segment is from another cluster: its id differs from the previous one's";
            return Err(Error::refused(path, reason));
        }
        if let Some(before) = &self.header {
            if before.sequence.checked_add(1) != Some(header.sequence) {
                return corrupt(format!("sequence gap after segment {:x}", before.sequence));
            }
            if header.first_batch != self.next_batch {
                // A gap means that the previous segment has lost its last batches.
                let (first, next) = (header.first_batch, self.next_batch);
                let before = path.with_file_name(before.file_name());
                let reason = format!("batch {next} is missing; the next file begins with {first}");
                return Err(Error::corrupt(&before, self.end as u64, reason));
            }
            if header.base != self.outline.last() || header.hard_state != self.hard_state {
                return corrupt("header does not match the end of the previous segment".into());
            }
        } else {
            self.next_batch = header.first_batch;
            self.outline = Outline::empty_after(header.base);
            self.extents.forget_through(header.base);
            self.hard_state = header.hard_state;
        }
        self.cluster = header.cluster;
        self.highest = header.base.index;
        self.header = Some(header.clone());
        Ok(())
    }

    /// Classifies the bytes at an offset, with the reason if they are not a valid batch.
    fn look<'a>(
        &self,
        segment: &'a [u8],
        header: &Header,
        offset: usize,
    ) -> (BatchState, &'static str, Option<WalBatch<'a>>) {
        match batch::read(segment.get(offset..).unwrap_or_default(), header, offset) {
            Ok(batch) if batch.sequence == self.next_batch => (BatchState::Valid, "", Some(batch)),
            Ok(_) => (BatchState::Skips, "unexpected batch sequence number", None),
            Err(reason) => {
                let is_begun = batch::is_begun(segment, header, offset, self.next_batch);
                (if is_begun { BatchState::Torn } else { BatchState::Nothing }, reason, None)
            }
        }
    }

    /// Replays a batch, and returns the lowest index that it writes.
    fn batch(
        &mut self,
        path: &Path,
        offset: usize,
        batch: &WalBatch<'_>,
        see: &mut dyn FnMut(Seen<'_>) -> Result<(), Error>,
    ) -> Result<Option<Index>, Error> {
        let corrupt = |reason: String| Error::corrupt(path, offset as u64, reason);
        self.next_batch = batch
            .sequence
            .checked_add(1)
            .ok_or_else(|| corrupt("batch sequence number overflow".into()))?;
        let (mut fields, mut lowest) = (Fields(batch.records), None);
        while !fields.0.is_empty() {
            let decoded = record::decode(&mut fields)
                .ok_or_else(|| corrupt("malformed record in batch".into()))?;
            see(Seen::Record(&decoded))?;
            if let Decoded::Entry(entry) = &decoded {
                lowest = Some(entry.id.index.min(lowest.unwrap_or(Index::MAX)));
            }
            self.record(decoded).map_err(corrupt)?;
        }
        Ok(lowest)
    }

    /// Applies one record. Cuts and resets apply in log order, regardless of any snapshot.
    fn record(&mut self, decoded: Decoded) -> Result<(), String> {
        match decoded {
            Decoded::HardState(hard_state) => self.hard_state = hard_state,
            Decoded::Entry(entry) => {
                if !self.outline.is_next(entry.id) {
                    return Err(format!(
                        "index gap: entry {} follows {}",
                        entry.id,
                        self.outline.last()
                    ));
                }
                self.outline.push(entry.id);
                self.highest = self.highest.max(entry.id.index);
                self.added_bytes = self.added_bytes.saturating_add(memory_of(&entry));
                self.entries.push(entry);
            }
            Decoded::Cut(id) => {
                // An entry before the base cannot be checked, because its segment was compacted.
                let base = self.outline.base();
                if id.index >= base.index && self.outline.id_at(id.index) != Some(id) {
                    return Err(format!("truncation record refers to unknown entry {id}"));
                }
                self.outline.cut(id);
                self.entries.truncate(self.count_through(id.index));
            }
            Decoded::Reset(id) => {
                self.outline = Outline::empty_after(id);
                self.highest = self.highest.max(id.index);
                self.entries.clear();
            }
            Decoded::CommitMark(index) => self.evict(index),
            Decoded::Padding(_) => {}
        }
        Ok(())
    }

    fn count_through(&self, index: Index) -> usize {
        self.entries.partition_point(|entry| entry.id.index <= index)
    }

    /// Evicts the committed entries beyond the memory limit, but never the last entry. This moves
    /// the rest, so it is done once per quarter of the limit.
    fn evict(&mut self, committed: Index) {
        if self.added_bytes <= self.memory_bytes / 4 {
            return;
        }
        let mut bytes = 0;
        let oldest_kept = self.entries.iter().rposition(|entry| {
            bytes += memory_of(entry);
            bytes > self.memory_bytes
        });
        let count = oldest_kept.unwrap_or(0).min(self.count_through(committed));
        self.entries.drain(..count);
        self.added_bytes = 0;
    }

    pub(super) fn into_recovered(self) -> Recovered {
        let before = self.entries.first().and_then(|first| self.outline.id_at(first.id.index - 1));
        let base = before.unwrap_or(self.outline.last());
        Recovered { hard_state: self.hard_state, base, entries: self.entries }
    }
}

fn memory_of(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.payload.size()
}

/// The result of recovering a log directory.
pub(super) struct Found {
    pub(super) replay: Replay,
    pub(super) sealed: Vec<Sealed>,
    /// The segment to continue: its file, header, end offset and highest index.
    pub(super) last: Option<(Place, Header, usize, Index)>,
}

/// Returns the segments of a directory in order. A gap in their numbers means that a file is
/// missing.
pub(super) fn segments(dir: &Place) -> Result<Vec<(SegmentName, Place)>, Error> {
    let mut segments = Vec::new();
    for (name, place) in dir.list()? {
        match header::parse_name(&name) {
            Some(Ok(parsed)) => segments.push((parsed, place)),
            Some(Err(reason)) => return Err(Error::refused(&place, reason)),
            None if name.ends_with(fs::TEMPORARY) => {}
            None => {
                warn!(path = %place.display(), "ignoring unknown file in the WAL")
            }
        }
    }
    segments.sort_by_key(|(name, _)| *name);
    for pair in segments.windows(2) {
        let (before, after) = (pair[0].0.sequence, pair[1].0.sequence);
        if before.checked_add(1) != Some(after) {
            let reason = format!("a file is missing: segment {before:x} is followed by {after:x}");
            return Err(Error::missing(&pair[1].1, reason));
        }
    }
    Ok(segments)
}

/// Reads a whole segment. It uses `read` instead of a mapping, so that a bad block gives an error
/// and not SIGBUS.
pub(super) fn read(path: &Place, name: SegmentName, buffer: &mut Vec<u8>) -> Result<(), Error> {
    let file = path.open()?;
    let bytes = file.len().map_err(Error::io("read", path))?;
    if bytes > super::SEGMENT_BYTES_MAX as u64 {
        return Err(Error::refused(path, format!("segment size {bytes} exceeds the 1 GiB limit")));
    }
    buffer.clear();
    // Reserve once, because growing would copy the buffer and fault in new pages.
    buffer.reserve(bytes as usize);
    FileReader::new(file).read_to_end(buffer).map_err(Error::io("read", path))?;
    let header = Header::decode(buffer, path)?;
    if (header.sequence, header.base.index) != (name.sequence, name.base) {
        let reason =
            format!("file name does not match the header: expected {}", header.file_name());
        return Err(Error::corrupt(path, 0, reason));
    }
    Ok(())
}

/// Recovers the log of this directory. Only the torn end of the last segment is changed.
pub(super) fn recover(dir: &Place, node: NodeId, memory_bytes: usize) -> Result<Found, Error> {
    let segments = segments(dir)?;
    let replay = Replay::new(Some(node)).within(memory_bytes);
    let mut found = Found { replay, sealed: Vec::new(), last: None };
    let mut buffer = Vec::new();
    for (at, (name, path)) in segments.iter().enumerate() {
        let is_last = at + 1 == segments.len();
        if is_last {
            // Earlier segments were synced at roll-over.
            fs::sync_and_drop_cache(&*path.open_to_write()?, path)?;
        }
        read(path, *name, &mut buffer)?;
        let end = found.replay.segment(path, &buffer, is_last, &mut |seen| {
            if let Seen::Torn { offset, reason } = seen {
                warn!(path = %path.display(), offset, reason, "truncating a torn batch");
            }
            Ok(())
        })?;
        let (replay, place) = (&found.replay, path.clone());
        let Some(header) = replay.header.clone() else { unreachable!("a segment was replayed") };
        if is_last {
            place.disable_copy_on_write()?;
            zero_tail(&place, &buffer, end)?;
            found.last = Some((place, header, end, replay.highest));
        } else {
            found.sealed.push(Sealed { place, is_recovered: true, highest: replay.highest });
        }
    }
    Ok(found)
}

/// The bytes zeroed per sync. A whole segment would block the disk for 30 to 110 ms, and small
/// steps would take seconds on a slow disk.
const ERASED_AT_ONCE: usize = 4 << 20;

/// Durably zeroes the segment after `end`, so that stale bytes cannot become part of a later batch.
///
/// Writes nothing if the tail is already zero and fully allocated. The cached pages are dropped in
/// any case: recovery read them as large folios, which slow down syncs (see [`fs::PAGE`]).
fn zero_tail(path: &Place, segment: &[u8], end: usize) -> Result<(), Error> {
    let file = path.open_to_write()?;
    if is_zero(&segment[end..]) && file.is_free().unwrap_or(false) {
        file.drop_cache(u64::MAX);
        return Ok(());
    }
    let page = end.next_multiple_of(PAGE).min(segment.len());
    if !is_zero(&segment[end..page]) {
        file.write_all_at(&[0; PAGE][..page - end], end as u64)
            .map_err(Error::io("erase", path))?;
    }
    fs::sync_and_drop_cache(&*file, path)?;
    fs::erase(&*file, page..segment.len(), ERASED_AT_ONCE, || Ok(()))
        .map_err(Error::io("erase", path))?;
    file.sync_all().map_err(Error::io("sync", path))
}

fn is_zero(bytes: &[u8]) -> bool {
    let (chunks, rest) = bytes.as_chunks::<64>();
    chunks.iter().all(|chunk| *chunk == [0; 64]) && rest.iter().all(|byte| *byte == 0)
}
