//! Trie prefetching: loads the records of several keys into the CPU cache at once.
//!
//! A look-up in a large trie is a chain of about six dependent cache misses. Interleaving the
//! look-ups of many keys lets the CPU overlap those misses. Boxed values are not prefetched.

use super::{Node, Store, child, expected};
use crate::keyspace::db::item::Item;

/// The most keys per call: more than a CPU's outstanding cache misses, and few enough to stay
/// cached.
pub(crate) const KEYS: usize = 32;

/// Prefetches up to [`KEYS`] positions. Within each loop, no load depends on another.
pub(crate) fn prefetch(store: &Store, positions: &[u64]) {
    let mut lookups = [Lookup { position: 0, node: &store.root, level: 0, items: &[] }; KEYS];
    let lookups = &mut lookups[..positions.len()];
    lookups.iter_mut().zip(positions).for_each(|(lookup, position)| lookup.position = *position);
    let mut is_deeper = true;
    while is_deeper {
        is_deeper = false;
        lookups.iter_mut().for_each(|lookup| is_deeper |= lookup.descend());
    }
    lookups.iter_mut().for_each(Lookup::open_leaf);
    let neighbours = lookups.iter().fold(0, |read, lookup| read ^ lookup.neighbour());
    let records = lookups.iter().fold(0, |read, lookup| read ^ lookup.record());
    // Keeps the compiler from removing the loads.
    std::hint::black_box(neighbours ^ records);
}

/// Prefetches the start of each item's record, which holds its reference count.
#[inline(never)]
pub(super) fn prefetch_records(items: &[Item]) {
    std::hint::black_box(items.iter().fold(0, |read, item| read ^ item.version()));
}

#[derive(Clone, Copy)]
struct Lookup<'a> {
    position: u64,
    node: &'a Node,
    level: u32,
    items: &'a [Item],
}

impl Lookup<'_> {
    /// Descends one level. Returns whether there was one.
    fn descend(&mut self) -> bool {
        let Node::Inner(children) = self.node else { return false };
        self.node = &children[child(self.position, self.level)];
        self.level += 1;
        true
    }

    /// Loads the address of the leaf's items.
    fn open_leaf(&mut self) {
        if let Node::Leaf(items) = self.node {
            self.items = items;
        }
    }

    /// Loads the item at the position's estimated index.
    fn neighbour(&self) -> u64 {
        self.items.get(self.expected()).map_or(0, |item| item.position)
    }

    /// Loads the start of the item's record, if found. It searches only near the estimated index,
    /// which covers most items.
    fn record(&self) -> u64 {
        let near = &self.items[self.expected().saturating_sub(4)..];
        let item = near.iter().find(|item| item.position >= self.position);
        item.filter(|item| item.position == self.position).map_or(0, Item::touch)
    }

    fn expected(&self) -> usize {
        expected(self.items.len(), self.position, self.level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::primitives::hash;

    use crate::keyspace::db::item::Written;
    use crate::keyspace::values::value::{Str, Value};

    const WRITTEN: Written<'_> =
        Written { value: Value::Str(Str::Borrowed(b"\0")), version: 1, deadline: None };

    /// Covers existing and missing keys, in stores of every size and depth.
    #[test]
    fn prefetch_accepts_any_position_in_any_store() {
        let last = (1 << hash::BITS) - 1;
        let near =
            [0, 1, 2, 3, 500, 1_000, 5_000].map(|key: u64| hash::position(&key.to_le_bytes()));
        let mut store = Store::default();
        for size in 0..2_000_u64 {
            prefetch(&store, &near);
            prefetch(&store, &[0, last, last ^ 1, size]);
            store.put(&size.to_le_bytes(), WRITTEN);
            store.put_at(last ^ (size % 2), &size.to_le_bytes(), WRITTEN);
        }
    }

    /// Prefetching a key loads its record.
    #[test]
    fn prefetch_reaches_nearly_every_record() {
        let mut store = Store::default();
        let keys = (0..10_000_u64).map(u64::to_le_bytes);
        keys.clone().for_each(|key| drop(store.put(&key, WRITTEN)));
        let found = keys.filter(|key| {
            let position = hash::position(key);
            let mut lookup = Lookup { position, node: &store.root, level: 0, items: &[] };
            while lookup.descend() {}
            lookup.open_leaf();
            lookup.record() != 0
        });
        assert!(found.count() > 9_500);
    }
}
