//! WAL reader: reads synced entries back while the log is written, from any thread.
//!
//! A sparse index maps entries to *extents*: runs of whole batches, of about a megabyte. A read
//! loads one extent and verifies its checksums. Those are salted per segment, so a read that races
//! with the recycling of its file fails instead of returning other entries.

use std::collections::VecDeque;
use std::io::Read;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::batch;
use super::header::Header;
use super::outline::Outline;
use super::record::{self, Decoded};
use crate::disk::error::Error;
use crate::disk::fs::{FileReader, Place};
use crate::disk::read_ahead::read_ahead;
use crate::encoding::Fields;
use crate::types::{Entry, EntryId, Index};

/// An extent exceeds this size only if it is a single batch.
const EXTENT_BYTES: u64 = 1 << 20;

/// Consecutive batches of one segment.
#[derive(Clone, Debug)]
struct Extent {
    header: Header,
    bytes: Range<usize>,
    /// Its entries that no later extent has replaced.
    first: Index,
    last: Index,
}

/// The extents of the entries after `base`, in log order.
#[derive(Debug, Default)]
pub(super) struct Extents {
    base: EntryId,
    list: VecDeque<Extent>,
}

impl Extents {
    /// Records a durable batch. `lowest` is the lowest index that it writes, and `outline`
    /// describes the log after it.
    pub(super) fn add(
        &mut self,
        header: &Header,
        bytes: Range<usize>,
        lowest: Option<Index>,
        outline: &Outline,
    ) {
        let last = outline.last().index;
        let kept = lowest.map_or(last, |lowest| last.min(lowest.saturating_sub(1)));
        while self.list.pop_back_if(|extent| extent.first > kept).is_some() {}
        if let Some(extent) = self.list.back_mut() {
            extent.last = extent.last.min(kept);
        }
        self.forget_through(outline.base());
        let start = kept.max(self.base.index);
        if start >= last {
            return;
        }
        let bytes_max = EXTENT_BYTES.min(header.segment_bytes / 16);
        let has_room = |extent: &&mut Extent| {
            extent.header.sequence == header.sequence
                && (bytes.end - extent.bytes.start) as u64 <= bytes_max
        };
        if let Some(extent) = self.list.back_mut().filter(has_room) {
            (extent.bytes.end, extent.last) = (bytes.end, last);
        } else {
            self.list.push_back(Extent { header: header.clone(), bytes, first: start + 1, last });
        }
    }

    pub(super) fn forget_through(&mut self, base: EntryId) {
        self.base = base;
        while self.list.pop_front_if(|extent| extent.last <= base.index).is_some() {}
    }

    fn find(&self, index: Index) -> Option<Extent> {
        let extent = self.list.get(self.list.partition_point(|extent| extent.last < index))?;
        (index > self.base.index && index >= extent.first).then(|| extent.clone())
    }
}

/// Reads entries from a log's files. Clones share the index, which the log keeps current.
#[derive(Clone, Debug)]
pub struct Reader {
    dir: Place,
    extents: Arc<Mutex<Extents>>,
}

impl Reader {
    pub(super) fn new(dir: Place, extents: Extents) -> Self {
        Self { dir, extents: Arc::new(Mutex::new(extents)) }
    }

    /// Locks the index. No I/O is done under this lock.
    pub(super) fn extents(&self) -> MutexGuard<'_, Extents> {
        self.extents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the entry before the first one that can be read.
    #[must_use]
    pub fn base(&self) -> EntryId {
        self.extents().base
    }

    /// Returns the size of the entries after an index, rounded up to whole extents.
    #[must_use]
    pub fn bytes_after(&self, index: Index) -> u64 {
        let extents = self.extents();
        let later = extents.list.iter().rev().take_while(|extent| extent.last > index);
        later.map(|extent| extent.bytes.len() as u64).sum()
    }

    /// Returns the results of [`Reader::read`] for all entries from `from` through `through`. With
    /// `is_ahead`, another thread reads them a few steps before they are needed. The caller must
    /// stop at an error.
    pub fn read_all(
        &self,
        mut from: Index,
        through: Index,
        is_ahead: bool,
    ) -> impl Iterator<Item = Result<Vec<Entry>, Error>> {
        let (reader, mut next) = (self.clone(), from);
        let pieces = std::iter::from_fn(move || {
            let extent = reader.extents().find(next).filter(|_| next <= through)?;
            let first = std::mem::replace(&mut next, extent.last + 1);
            // Several very large batches at once would take too much memory.
            let is_small = extent.bytes.len() as u64 <= 4 * EXTENT_BYTES;
            Some(is_small.then(|| reader.read(first, through).ok()).flatten())
        });
        let mut ahead = is_ahead.then(|| read_ahead(pieces).ok()).flatten().into_iter().flatten();
        std::iter::from_fn(move || {
            // This thread reads what the other one has left out, and so meets any error itself.
            let is_next = |entries: &Vec<Entry>| entries[0].id.index == from;
            let read = || {
                ahead.next().flatten().filter(is_next).map_or_else(|| self.read(from, through), Ok)
            };
            let entries = (from <= through).then(read)?;
            Some(entries.inspect(|entries| from += entries.len() as Index))
        })
    }

    /// Reads consecutive entries from `from` on and up to `through`: at least one, and at most a
    /// megabyte or the records of one sync. Blocks on the disk.
    ///
    /// Fails if the first entry is not synced yet, compacted, unreadable or corrupt. The log stays
    /// usable.
    pub fn read(&self, from: Index, through: Index) -> Result<Vec<Entry>, Error> {
        let extent = self.extents().find(from).filter(|_| from <= through);
        let Some(Extent { header, bytes, last, .. }) = extent else {
            return Err(Error::missing(&self.dir, format!("entry {from} is not in the log")));
        };
        let (place, through) = (self.dir.join(header.file_name()), through.min(last));
        let file = place.open()?;
        // Read-ahead would cache large folios, which slow down later syncs; see `fs::PAGE`.
        file.set_direct(false);
        let mut buffer = vec![0; bytes.len()];
        let mut file = FileReader::starting_at(file, bytes.start as u64);
        file.read_exact(&mut buffer).map_err(Error::io("read", &place))?;

        let (mut entries, mut offset) = (Vec::new(), bytes.start);
        while offset < bytes.end {
            let corrupt = |reason: &str| Error::corrupt(&place, offset as u64, reason);
            let batch =
                batch::read(&buffer[offset - bytes.start..], &header, offset).map_err(corrupt)?;
            let mut fields = Fields(batch.records);
            while !fields.0.is_empty() {
                let decoded = record::decode(&mut fields);
                // A later record with the same index replaces the entries from there on.
                if let Decoded::Entry(entry) = decoded.ok_or_else(|| corrupt("malformed record"))?
                    && (from..=through).contains(&entry.id.index)
                    && entry.id.index - from <= entries.len() as u64
                {
                    entries.truncate((entry.id.index - from) as usize);
                    entries.push(entry);
                }
            }
            offset = batch.end;
        }
        if entries.len() as u64 != through - from + 1 {
            return Err(Error::corrupt(&place, bytes.start as u64, "entries are missing"));
        }
        Ok(entries)
    }
}
