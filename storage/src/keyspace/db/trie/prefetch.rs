//! The keys of the commands that come next, looked up together.
//!
//! The way to a key in a large keyspace leads over half a dozen places that are in no cache of the
//! CPU, and each of them tells only where the next one is: a command alone waits for memory that
//! often. Where many follow each other, their keys are looked up beforehand, side by side, so that
//! the CPU waits for a step of all of them at once. The commands then find the records of their
//! keys at hand: of those keys that stand at fixed places, and without values that lie apart.

use super::{Node, Store, child, expected};
use crate::keyspace::db::item::Item;

/// How many keys are looked up together: more than a CPU can wait for at once, and few enough to
/// stay in its cache.
pub(crate) const KEYS: usize = 32;

/// Reads what stands on the ways to these positions. In each of the loops no step needs what
/// another one has read.
pub(crate) fn approach(store: &Store, positions: &[u64]) {
    let mut ways = [Way { position: 0, node: &store.root, level: 0, items: &[] }; KEYS];
    let ways = &mut ways[..positions.len()];
    ways.iter_mut().zip(positions).for_each(|(way, position)| way.position = *position);
    let mut is_deeper = true;
    while is_deeper {
        is_deeper = false;
        ways.iter_mut().for_each(|way| is_deeper |= way.descend());
    }
    ways.iter_mut().for_each(Way::open_leaf);
    let neighbours = ways.iter().fold(0, |read, way| read ^ way.neighbour());
    let records = ways.iter().fold(0, |read, way| read ^ way.record());
    // The CPU has it all at hand now. Nobody needs to know what it was.
    std::hint::black_box(neighbours ^ records);
}

/// The way to a position, as far as it has been gone.
#[derive(Clone, Copy)]
struct Way<'a> {
    position: u64,
    node: &'a Node,
    level: u32,
    items: &'a [Item],
}

impl Way<'_> {
    /// Goes on to the next level. Returns whether there is one.
    fn descend(&mut self) -> bool {
        let Node::Inner(children) = self.node else { return false };
        self.node = &children[child(self.position, self.level)];
        self.level += 1;
        true
    }

    /// Finds out where the items of the leaf are.
    fn open_leaf(&mut self) {
        if let Node::Leaf(items) = self.node {
            self.items = items;
        }
    }

    /// Reads the item that stands where the one with this position is to be expected.
    fn neighbour(&self) -> u64 {
        self.items.get(self.expected()).map_or(0, |item| item.position)
    }

    /// Reads a little of the item's record, if there is one. Few items stand further from where
    /// they are expected than it looks.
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

    /// Keys that are there and keys that are not, in a store of any size, down to the last level.
    #[test]
    fn looking_ahead_takes_any_position_in_any_store() {
        let last = (1 << hash::BITS) - 1;
        let near =
            [0, 1, 2, 3, 500, 1_000, 5_000].map(|key: u64| hash::position(&key.to_le_bytes()));
        let mut store = Store::default();
        for size in 0..2_000_u64 {
            approach(&store, &near);
            approach(&store, &[0, last, last ^ 1, size]);
            store.put(&size.to_le_bytes(), WRITTEN);
            store.put_at(last ^ (size % 2), &size.to_le_bytes(), WRITTEN);
        }
    }

    /// The way to a key ends at its record.
    #[test]
    fn nearly_every_key_is_found_ahead() {
        let mut store = Store::default();
        let keys = (0..10_000_u64).map(u64::to_le_bytes);
        keys.clone().for_each(|key| drop(store.put(&key, WRITTEN)));
        let found = keys.filter(|key| {
            let position = hash::position(key);
            let mut way = Way { position, node: &store.root, level: 0, items: &[] };
            while way.descend() {}
            way.open_leaf();
            way.record() != 0
        });
        assert!(found.count() > 9_500);
    }
}
