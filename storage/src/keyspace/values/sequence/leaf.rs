//! B-tree leaf: entries packed into one buffer as `(length varint | bytes)*`.

use std::ops::Range;

use triomphe::Arc;

use crate::keyspace::primitives::varint;
use crate::keyspace::values::copies;
use crate::keyspace::values::relocation::{self, Relocation};

/// A larger leaf is split, unless it holds a single entry.
pub(super) const BYTES_MAX: usize = 1024;
/// The approximate bytes of inner nodes that are copied with one leaf of a large, shared sequence.
const PATH_BYTES: usize = 4 << 10;
/// A full buffer grows by at least this many bytes.
const BYTES_MORE: usize = 32;
/// The mark is placed this many entries before a removed entry.
const MARKED_BEFORE: usize = 16;

/// Consecutive entries of a sequence, packed. A clone shares the buffer.
#[derive(Clone, Debug, Default)]
pub(super) struct Leaf {
    bytes: Arc<Vec<u8>>,
    count: u32,
    mark: Mark,
}

/// A cached entry boundary, from which later entries are found. Without it, each pop from the tail
/// would scan the whole leaf.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    index: u16,
    at: u16,
}

impl Leaf {
    pub(super) fn with(entry: &[u8]) -> Self {
        let mut leaf = Self::default();
        leaf.insert(0, entry);
        leaf
    }

    pub(super) fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the encoded size in bytes.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the shared buffer.
    pub(super) fn bytes(&self) -> &Arc<Vec<u8>> {
        &self.bytes
    }

    /// Returns the byte range of each entry, in order.
    pub(super) fn ranges(&self) -> Ranges<'_> {
        Ranges::from(&self.bytes, 0)
    }

    /// Returns the byte ranges of the entries from an index on.
    pub(super) fn ranges_from(&self, index: usize) -> Ranges<'_> {
        let is_behind = usize::from(self.mark.index) <= index;
        let mark = if is_behind { self.mark } else { Mark::default() };
        let mut ranges = Ranges::from(&self.bytes, mark.at.into());
        ranges.by_ref().take(index - usize::from(mark.index)).for_each(drop);
        ranges
    }

    pub(super) fn first(&self) -> Option<&[u8]> {
        self.ranges().next().map(|range| &self.bytes[range])
    }

    /// Returns the offset of an entry's length prefix, or the end of the buffer for the index after
    /// the last.
    fn start(&self, index: usize) -> usize {
        if index == self.count() { self.bytes.len() } else { self.ranges_from(index).at }
    }

    /// Moves the mark to shortly before an index, unless it is already that close.
    fn mark_before(&mut self, index: usize) {
        let marked = usize::from(self.mark.index);
        if (marked..=marked + MARKED_BEFORE).contains(&index) {
            return;
        }
        let index = index.saturating_sub(MARKED_BEFORE);
        // An offset that is too large for a mark implies a leaf with few entries, which needs none.
        if let (Ok(index), Ok(at)) = (index.try_into(), self.start(index).try_into()) {
            self.mark = Mark { index, at };
        }
    }

    /// Returns whether an entry fits without making the leaf too large.
    pub(super) fn has_capacity(&self, entry: &[u8]) -> bool {
        self.count == 0 || self.size() + size(entry) <= BYTES_MAX
    }

    pub(super) fn insert(&mut self, index: usize, entry: &[u8]) {
        if index == self.count() {
            // Queues append all the time, and then no bytes have to move.
            varint::put_bytes(self.owned(size(entry)), entry);
        } else {
            let start = self.start(index);
            self.splice(start..start, Some(entry));
        }
        self.count += 1;
    }

    /// Removes entries and returns their size.
    pub(super) fn remove(&mut self, range: Range<usize>) -> usize {
        self.mark_before(range.start);
        let bytes = self.start(range.start)..self.start(range.end);
        self.splice(bytes.clone(), None);
        self.count -= range.len() as u32;
        bytes.len()
    }

    /// Removes the selected entries of a range, and returns their number.
    pub(super) fn remove_if(
        &mut self,
        range: Range<usize>,
        should_remove: &mut impl FnMut(&[u8]) -> bool,
    ) -> usize {
        let mut kept: Option<Vec<u8>> = None;
        let (mut start, mut removed) = (0, 0);
        for (index, entry) in self.ranges().enumerate() {
            let whole = start..entry.end;
            start = entry.end;
            if range.contains(&index) && should_remove(&self.bytes[entry]) {
                kept.get_or_insert_with(|| self.bytes[..whole.start].to_vec());
                removed += 1;
            } else if let Some(kept) = &mut kept {
                kept.extend_from_slice(&self.bytes[whole]);
            }
        }
        if let Some(mut kept) = kept {
            kept.shrink_to_fit();
            copies::count(kept.len() + PATH_BYTES);
            self.bytes = Arc::new(kept);
            self.count -= removed;
            self.mark = Mark::default();
        }
        removed as usize
    }

    /// Replaces an entry if the new one fits, and returns the size of the old one.
    pub(super) fn replace(&mut self, index: usize, entry: &[u8]) -> Option<usize> {
        let old = self.start(index)..self.start(index + 1);
        let fits = self.count == 1 || self.size() - old.len() + size(entry) <= BYTES_MAX;
        if fits {
            self.splice(old.clone(), Some(entry));
        }
        fits.then_some(old.len())
    }

    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let start = self.start(index);
        // Both halves are likely to fill up again. Growing in steps would leave freed blocks of
        // every size behind, because the leaves of a hash-ordered sequence all grow together.
        let mut rest = Vec::with_capacity(if self.size() - start >= BYTES_MAX / 8 * 3 {
            BYTES_MAX
        } else {
            0
        });
        rest.extend_from_slice(&self.bytes[start..]);
        copies::count(rest.capacity());
        let kept = index as u32;
        let rest = Self { bytes: Arc::new(rest), count: self.count - kept, mark: Mark::default() };
        self.splice(start..self.bytes.len(), None);
        self.count = kept;
        rest
    }

    /// Returns the index that splits the bytes in half, which is at least one.
    pub(super) fn middle(&self) -> usize {
        let half = self.ranges().take_while(|range| range.end <= self.size() / 2).count();
        half.max(1)
    }

    pub(super) fn append(&mut self, other: &Self) {
        let bytes = self.owned(other.size());
        bytes.extend_from_slice(&other.bytes);
        self.count += other.count;
    }

    /// Replaces a byte range with an entry, or removes it.
    fn splice(&mut self, old: Range<usize>, entry: Option<&[u8]>) {
        if old.start < self.mark.at.into() {
            self.mark = Mark::default();
        }
        let new = entry.map_or(0, size);
        let bytes = self.owned(new.saturating_sub(old.len()));
        let tail = bytes.len() - old.end;
        if new > old.len() {
            bytes.resize(bytes.len() + new - old.len(), 0);
        }
        bytes.copy_within(old.end..old.end + tail, old.start + new);
        bytes.truncate(old.start + new + tail);
        if let Some(entry) = entry {
            let (head, body) = bytes[old.start..old.start + new].split_at_mut(new - entry.len());
            varint::write(entry.len(), head);
            body.copy_from_slice(entry);
        }
        // The memory limit counts content, so a leaf must not keep much more capacity than that.
        if bytes.capacity() > 2 * bytes.len() + BYTES_MAX / 4 {
            bytes.shrink_to_fit();
        }
    }

    /// Returns the buffer for modification, with capacity for `more` bytes. A shared buffer is
    /// copied.
    fn owned(&mut self, more: usize) -> &mut Vec<u8> {
        if !Arc::is_unique(&self.bytes) {
            let capacity = self.bytes.capacity().min(BYTES_MAX).max(self.bytes.len() + more);
            let mut copy = Vec::with_capacity(capacity);
            copy.extend_from_slice(&self.bytes);
            copies::count(capacity + PATH_BYTES);
            self.bytes = Arc::new(copy);
        }
        let bytes = Arc::get_mut(&mut self.bytes).expect("bytes that were made unique");
        if bytes.capacity() - bytes.len() < more {
            // Doubling the capacity would waste memory in many small leaves.
            let step = BYTES_MORE.max(bytes.len() / 4).min(BYTES_MAX.saturating_sub(bytes.len()));
            bytes.reserve_exact(more.max(step));
            copies::count(more.max(step));
        }
        bytes
    }

    /// Moves its allocations; see [`Relocation`].
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        let bytes = if self.size() <= relocation::BYTES_MAX { self.size() } else { 0 };
        if bytes > 0 {
            relocation::move_vec(&mut self.bytes);
        } else {
            relocation::move_value(&mut self.bytes);
        }
        relocation.charge(bytes);
    }
}

/// Returns the encoded size of an entry.
pub(super) fn size(entry: &[u8]) -> usize {
    varint::len(entry.len()) + entry.len()
}

/// An iterator over the byte ranges of packed entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Ranges<'a> {
    /// Iterates over packed entries from a byte offset on.
    pub(crate) fn from(bytes: &'a [u8], at: usize) -> Self {
        Self { bytes, at }
    }
}

impl Iterator for Ranges<'_> {
    type Item = Range<usize>;

    // Every search and insertion scans a leaf with this, and a call costs as much as the step.
    #[inline(always)]
    fn next(&mut self) -> Option<Range<usize>> {
        let rest = self.bytes.get(self.at..).filter(|rest| !rest.is_empty())?;
        let (length, behind) = varint::take(rest).expect("packed entries have valid lengths");
        let start = self.bytes.len() - behind.len();
        self.at = start + length;
        Some(start..self.at)
    }
}
