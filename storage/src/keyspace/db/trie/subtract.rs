//! Removes many keys from a store in one pass.
//!
//! The pass builds new nodes only on the paths of these keys, once each, and shares all others. It
//! leaves the old nodes intact, so the owner of the old store chooses the thread that frees them.

use std::hint::black_box;

use triomphe::Arc;

use super::{FANOUT, Node, Store, child, joined, prefetch};
use crate::keyspace::db::cache::index::KeyState;
use crate::keyspace::db::item::Item;
use crate::keyspace::primitives::hash;
use crate::keyspace::values::value::Value;

/// A key's position, and the key.
type Target<'k> = (u64, &'k [u8]);

impl Store {
    /// Returns a copy of the store without `keys`, and their items. They must be distinct and
    /// exist.
    pub(crate) fn without<'a>(&'a self, keys: &[&[u8]]) -> (Self, Vec<&'a Item>) {
        let mut targets = Vec::from_iter(keys.iter().map(|key| (hash::position(key), *key)));
        targets.sort_unstable();
        let mut removed = Vec::with_capacity(keys.len());
        let root = self.root.without(&targets, 0, &mut removed);
        assert_eq!(removed.len(), keys.len(), "every key must exist, and be named once");
        let mut store = Self { root, len: self.len - removed.len(), ..self.clone() };
        for item in removed.chunks(prefetch::KEYS).flat_map(prefetched) {
            let before = KeyState::of(item);
            store.count_change(before.footprint, 0);
            store.update_cache(item.position, item.key(), [before, KeyState::MISSING]);
        }
        (store, removed)
    }
}

impl Node {
    /// Returns a copy of this node without `targets`, which must be sorted and in its subtree.
    fn without<'a>(
        &'a self,
        mut targets: &[Target<'_>],
        level: u32,
        removed: &mut Vec<&'a Item>,
    ) -> Self {
        let leaf = |items: Vec<Item>| {
            if items.is_empty() { Self::Empty } else { Self::Leaf(items.into()) }
        };
        match self {
            Self::Leaf(items) if !targets.is_empty() => leaf(retained(items, targets, removed)),
            Self::Inner(children) if !targets.is_empty() => {
                let mut children: [Self; FANOUT] = std::array::from_fn(|at| {
                    let count = targets.partition_point(|it| child(it.0, level) <= at);
                    let own;
                    (own, targets) = targets.split_at(count);
                    children[at].without(own, level + 1, removed)
                });
                joined(&mut children).map_or_else(|| Self::Inner(Arc::new(children)), leaf)
            }
            _ => self.clone(),
        }
    }
}

/// Loads the records of some items, and then their values, so that the cache misses overlap.
fn prefetched<'a, 'b>(items: &'a [&'b Item]) -> &'a [&'b Item] {
    black_box(items.iter().fold(0, |read, item| read ^ item.touch()));
    black_box(items.iter().filter(|item| matches!(item.value(), Value::Collection(_))).count());
    items
}

/// Returns the items of a leaf that are not targets.
fn retained<'a>(
    items: &'a [Item],
    targets: &[Target<'_>],
    removed: &mut Vec<&'a Item>,
) -> Vec<Item> {
    let mut kept = Vec::with_capacity(items.len().saturating_sub(targets.len()));
    let mut targets = targets.iter().peekable();
    for (at, item) in items.iter().enumerate() {
        // Reading a key costs a CPU cache miss, so keys are compared only on a hash collision.
        let collides = items.get(at + 1).is_some_and(|next| next.position == item.position);
        let is_item = |it: &&Target<'_>| it.0 == item.position && (!collides || it.1 == item.key());
        match targets.next_if(is_item) {
            Some(_) => removed.push(item),
            None => kept.push(item),
        }
    }
    // Prefetch the records: the atomic reference counting of a clone serializes cache misses.
    black_box(kept.iter().fold(0, |read, item| read ^ item.version()));
    kept.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::db::item::Written;

    #[test]
    fn of_colliding_keys_only_the_targets_are_removed() {
        let written = Written { value: b"v"[..].into(), version: 1, deadline: None };
        let items = [b"a", b"b", b"c", b"d"].map(|key| Item::new(7, key, written));
        let mut removed = Vec::new();
        let kept = retained(&items, &[(7, b"b"), (7, b"d")], &mut removed);
        assert!(kept.iter().map(Item::key).eq([b"a", b"c"]));
        assert!(removed.into_iter().map(Item::key).eq([b"b", b"d"]));
    }
}
