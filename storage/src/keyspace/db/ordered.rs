//! Ordered index: the keys of one database in byte order, for listings.
//!
//! The index is local to a node and optional, so it never affects a result. It is built in steps,
//! in the hash order of the store. Writes maintain it from the first step on.

use std::ops::Range;

use super::trie::Store;
use crate::keyspace::values::relocation::Relocation;
use crate::keyspace::values::sequence::Sequence;

/// A key counts as one more element of a build step for each this many bytes.
const BYTES_PER_ELEMENT: usize = 256;

/// A copy-on-write sorted set of keys. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct OrderedKeys {
    keys: Sequence,
    /// The keys before this position of the store are in the index.
    next_position: u64,
    is_complete: bool,
}

impl OrderedKeys {
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Adds about `elements` more keys of the store.
    pub(super) fn build_step(&mut self, store: &Store, mut elements: usize) {
        for item in store.iter_from(self.next_position) {
            let is_new_position =
                std::mem::replace(&mut self.next_position, item.position) != item.position;
            if elements == 0 && is_new_position {
                return;
            }
            self.insert(item.key());
            elements = elements.saturating_sub(1 + item.key().len() / BYTES_PER_ELEMENT);
        }
        self.is_complete = true;
    }

    pub(super) fn insert(&mut self, key: &[u8]) {
        if let Err(rank) = self.keys.search(|entry| entry.cmp(key)) {
            self.keys.insert(rank, key);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Ok(rank) = self.keys.search(|entry| entry.cmp(key)) {
            self.keys.remove(rank);
        }
    }

    pub(super) fn remove_sorted(&mut self, keys: &[&[u8]]) {
        self.keys.remove_sorted(keys, |entry, key| entry.cmp(key));
    }

    /// Returns the keys that have a prefix and follow `after`, in order.
    pub(crate) fn range<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let is_before = |key: &[u8]| key < prefix || after.is_some_and(|after| key <= after);
        let keys = self.keys.iter_from(self.keys.partition_point(is_before));
        keys.map(|key| key.as_bytes()).take_while(move |key| key.starts_with(prefix))
    }

    /// Returns the ranks of the keys that have a prefix, from `start` on.
    pub(crate) fn ranks(&self, prefix: &[u8], start: &[u8]) -> Range<usize> {
        let end = self.keys.partition_point(|key| key < prefix || key.starts_with(prefix));
        self.keys.partition_point(|key| key < prefix.max(start)).min(end)..end
    }

    /// Returns the keys with these ranks, in order.
    pub(crate) fn slice(&self, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.keys.iter_from(ranks.start).take(ranks.len()).map(|key| key.as_bytes())
    }

    /// Moves its allocations; see [`Relocation`].
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        self.keys.relocate(relocation);
    }
}
