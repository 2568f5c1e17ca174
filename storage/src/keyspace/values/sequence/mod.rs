//! Copy-on-write counted B-tree of byte strings, on which all collections but JSON are built.
//!
//! ```text
//! root ─┬─ 412 ─┬─ 40 ─ leaf   a b c …      above: how many entries are below each child
//!       │       ├─ 37 ─ leaf                below: entries packed into about a KiB each
//!       │       ┆
//!       └─ 398 ─ …
//! ```
//!
//! Access, insertion and removal by index take logarithmic time. So does searching a sorted
//! sequence, which also yields the rank. A small sequence is a single leaf, and a large one needs
//! only one pointer per leaf.
//!
//! A clone is O(1). A write copies the shared nodes on the path to its leaf, never the whole tree.

mod iter;
mod leaf;
mod node;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::io::{self, Read, Write};
use std::ops::Range;

use triomphe::Arc;

use super::footprint;
use crate::keyspace::primitives::encoding::{read_bytes_into, read_u64, write_bytes};
use crate::keyspace::values::relocation::Relocation;
pub(crate) use iter::{Backward, Forward, Piece, Sharer};
pub(crate) use leaf::Ranges;
use node::{Child, Node};

/// An indexed sequence of byte strings. A clone is an O(1) snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sequence {
    root: Node,
    len: usize,
    /// The sum of the sizes of all leaves.
    packed_bytes: usize,
}

impl Sequence {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the bytes that count toward the memory limit.
    pub(crate) fn footprint(&self) -> usize {
        footprint::sequence(self.len, self.packed_bytes)
    }

    /// Returns whether there are no entries.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the entry at an index.
    pub(crate) fn get(&self, index: usize) -> Option<Piece<'_>> {
        if index >= self.len {
            return None;
        }
        let (leaf, within) = self.root.find(index);
        leaf.ranges_from(within).next().map(|range| Piece::new(leaf, range))
    }

    /// Searches a sorted sequence, like a slice's `binary_search_by`. `compare` orders an entry
    /// relative to the target.
    pub(crate) fn search(&self, compare: impl FnMut(&[u8]) -> Ordering) -> Result<usize, usize> {
        self.search_by_prefix(|_| Ordering::Equal, compare)
    }

    /// As [`Sequence::search`], with fewer cache misses. `compare_prefix` gets the first eight
    /// bytes of an entry as a big-endian number. It must agree with `compare`, or return `Equal`.
    pub(crate) fn search_by_prefix(
        &self,
        compare_prefix: impl Fn(u64) -> Ordering,
        compare: impl FnMut(&[u8]) -> Ordering,
    ) -> Result<usize, usize> {
        self.find_by_prefix(compare_prefix, compare).map(|(index, _)| index)
    }

    /// As [`Sequence::search_by_prefix`], and also returns the entry that it finds.
    pub(crate) fn find_by_prefix(
        &self,
        compare_prefix: impl Fn(u64) -> Ordering,
        mut compare: impl FnMut(&[u8]) -> Ordering,
    ) -> Result<(usize, Piece<'_>), usize> {
        self.root.search(compare_prefix, &mut compare)
    }

    /// Returns the index of the first entry that satisfies a predicate.
    pub(crate) fn position(&self, mut is_wanted: impl FnMut(&[u8]) -> bool) -> Option<usize> {
        self.root.position(&mut is_wanted)
    }

    /// Returns the number of leading entries for which `is_before` holds, in a sorted sequence.
    pub(crate) fn partition_point(&self, mut is_before: impl FnMut(&[u8]) -> bool) -> usize {
        let place = self.search(|entry| match is_before(entry) {
            true => Ordering::Less,
            false => Ordering::Greater,
        });
        place.unwrap_or_else(|place| place)
    }

    /// Returns the entries from an index on, in order.
    pub(crate) fn iter_from(&self, index: usize) -> Forward<'_> {
        Forward::new(&self.root, self.len, index)
    }

    /// Returns all entries in order.
    pub(crate) fn iter(&self) -> Forward<'_> {
        self.iter_from(0)
    }

    /// Returns the entries before an index, in reverse order.
    pub(crate) fn iter_back_from(&self, index: usize) -> Backward<'_> {
        Backward::new(&self.root, self.len, index)
    }

    /// Inserts an entry before the one at an index, or at the end.
    ///
    /// # Panics
    ///
    /// If the index is beyond the end.
    pub(crate) fn insert(&mut self, index: usize, entry: &[u8]) {
        assert!(index <= self.len, "insert index {index} exceeds length {}", self.len);
        let more = self.root.insert(index, entry);
        self.len += 1;
        self.packed_bytes += leaf::size(entry);
        if !more.is_empty() {
            let root = std::mem::take(&mut self.root);
            let children = std::iter::once(root).chain(more).map(Child::from).collect();
            self.root = Node::Inner(Arc::new(children));
        }
    }

    /// Adds an entry at the end.
    pub(crate) fn push(&mut self, entry: &[u8]) {
        self.insert(self.len, entry);
    }

    pub(crate) fn replace(&mut self, index: usize, entry: &[u8]) {
        assert!(index < self.len, "index {index} is out of bounds for length {}", self.len);
        if let Some(old_bytes) = self.root.replace(index, entry) {
            self.packed_bytes = self.packed_bytes - old_bytes + leaf::size(entry);
        } else {
            self.remove(index);
            self.insert(index, entry);
        }
    }

    /// Removes the entry at an index.
    pub(crate) fn remove(&mut self, index: usize) {
        self.remove_range(index..index + 1);
    }

    /// Removes a range of entries. Subtrees inside it are dropped whole.
    ///
    /// # Panics
    ///
    /// If the range ends beyond the end.
    pub(crate) fn remove_range(&mut self, range: Range<usize>) {
        assert!(range.end <= self.len, "range {range:?} exceeds length {}", self.len);
        if range.is_empty() {
            return;
        }
        self.len -= range.len();
        if self.len > 0 {
            self.packed_bytes -= self.root.remove(range);
        }
        self.lower();
    }

    /// Removes the selected entries of a range in one pass, and returns their number.
    ///
    /// # Panics
    ///
    /// If the range ends beyond the end.
    pub(crate) fn remove_if(
        &mut self,
        range: Range<usize>,
        mut should_remove: impl FnMut(&[u8]) -> bool,
    ) -> usize {
        assert!(range.end <= self.len, "range {range:?} exceeds length {}", self.len);
        let removed = self.root.remove_if(range, &mut |entry| {
            let should_remove = should_remove(entry);
            if should_remove {
                self.packed_bytes -= leaf::size(entry);
            }
            should_remove
        });
        self.len -= removed;
        self.lower();
        removed
    }

    /// Removes the entries of a sorted sequence that equal one of some sorted targets. `compare`
    /// orders an entry relative to a target.
    pub(crate) fn remove_sorted<T>(
        &mut self,
        targets: &[T],
        compare: impl Fn(&[u8], &T) -> Ordering,
    ) {
        /// A search and a removal cost about as much as a pass over this many entries.
        const ENTRIES_PER_SEARCH: usize = 16;
        if targets.len() <= self.len / ENTRIES_PER_SEARCH {
            for target in targets {
                if let Ok(index) = self.search(|entry| compare(entry, target)) {
                    self.remove(index);
                }
            }
            return;
        }
        let mut targets = targets.iter().peekable();
        self.remove_if(0..self.len, |entry| {
            while targets.next_if(|target| compare(entry, target).is_gt()).is_some() {}
            targets.next_if(|target| compare(entry, target).is_eq()).is_some()
        });
    }

    /// Removes root levels that have only one child.
    fn lower(&mut self) {
        if self.len == 0 {
            *self = Self::default();
        }
        while let Node::Inner(children) = &self.root
            && let [only] = &children[..]
        {
            self.root = only.node.clone();
        }
    }

    /// Writes the number of entries, and all of them.
    pub(crate) fn write_to(&self, output: &mut (impl Write + ?Sized)) -> io::Result<()> {
        output.write_all(&(self.len as u64).to_le_bytes())?;
        self.iter().try_for_each(|entry| write_bytes(entry.as_bytes(), output))
    }

    /// Reads the output of [`Sequence::write_to`], and passes on each entry.
    pub(crate) fn read_from(
        input: &mut (impl Read + ?Sized),
        mut take: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut entry = Vec::new();
        for _ in 0..read_u64(input)? {
            read_bytes_into(input, usize::MAX, &mut entry)?;
            take(&entry)?;
        }
        Ok(())
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        self.root.relocate(self.len, relocation);
    }
}
