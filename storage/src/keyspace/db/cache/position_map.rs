//! Copy-on-write radix map from key positions to numbers, with O(1) clones.
//!
//! Its leaves are flat arrays, so that sampling a range reads no key records.

use std::ops::Range;

use triomphe::Arc;

use crate::keyspace::primitives::hash;

const FANOUT_BITS: u32 = 4;
const FANOUT: usize = 1 << FANOUT_BITS;
/// A fuller leaf is split. Positions are distinct, so splitting ends before it runs out of bits.
const LEAF_ENTRIES_MAX: usize = 160;

#[derive(Clone, Debug, Default)]
pub(super) enum PositionMap {
    #[default]
    Empty,
    Leaf(Arc<Vec<(u64, u64)>>),
    Inner(Arc<[Self; FANOUT]>),
}

/// Returns the child for a position, in a node whose positions differ in their last `bits`.
fn child(position: u64, bits: u32) -> usize {
    (position >> (bits - FANOUT_BITS)) as usize % FANOUT
}

/// Searches a leaf by interpolation, as the key trie does.
fn find(entries: &[(u64, u64)], position: u64, bits: u32) -> Result<usize, usize> {
    let mut place = ((u128::from(position % (1 << bits)) * entries.len() as u128) >> bits) as usize;
    place -= entries[..place].iter().rev().take_while(|entry| entry.0 >= position).count();
    place += entries[place..].iter().take_while(|entry| entry.0 < position).count();
    if entries.get(place).is_some_and(|entry| entry.0 == position) { Ok(place) } else { Err(place) }
}

impl PositionMap {
    pub(super) fn get(&self, position: u64) -> Option<u64> {
        let (mut node, mut bits) = (self, hash::BITS);
        while let Self::Inner(children) = node {
            (node, bits) = (&children[child(position, bits)], bits - FANOUT_BITS);
        }
        let Self::Leaf(entries) = node else { return None };
        find(entries, position, bits).ok().map(|place| entries[place].1)
    }

    /// Sets or removes the number of a position.
    pub(super) fn set(&mut self, position: u64, value: Option<u64>) {
        self.set_below(hash::BITS, position, value);
    }

    fn set_below(&mut self, bits: u32, position: u64, value: Option<u64>) {
        match self {
            Self::Empty => {
                *self = value.map_or(Self::Empty, |it| Self::Leaf(Arc::new(vec![(position, it)])));
            }
            Self::Inner(children) => {
                let children = Arc::make_mut(children);
                children[child(position, bits)].set_below(bits - FANOUT_BITS, position, value);
                if value.is_none() && children.iter().all(|it| matches!(it, Self::Empty)) {
                    *self = Self::Empty;
                }
            }
            Self::Leaf(entries) => {
                let entries = Arc::make_mut(entries);
                match (find(entries, position, bits), value) {
                    (Ok(place), Some(value)) => entries[place].1 = value,
                    (Ok(place), None) => drop(entries.remove(place)),
                    (Err(place), Some(value)) => {
                        if entries.len() == entries.capacity() {
                            entries.reserve_exact(2 + entries.len() / 4);
                        }
                        entries.insert(place, (position, value));
                    }
                    (Err(_), None) => {}
                }
                if entries.is_empty() {
                    *self = Self::Empty;
                } else if entries.len() < entries.capacity() / 3 {
                    entries.shrink_to_fit();
                } else if entries.len() > LEAF_ENTRIES_MAX {
                    let mut children: [Self; FANOUT] = Default::default();
                    for leaf in entries.chunk_by(|a, b| child(a.0, bits) == child(b.0, bits)) {
                        children[child(leaf[0].0, bits)] = Self::Leaf(Arc::new(leaf.to_vec()));
                    }
                    *self = Self::Inner(Arc::new(children));
                }
            }
        }
    }

    /// Passes the entries of a range to `visit`, in order.
    pub(super) fn scan(&self, range: &Range<u64>, visit: &mut impl FnMut(&[(u64, u64)])) {
        self.scan_below(hash::BITS, 0, range, visit);
    }

    fn scan_below(
        &self,
        bits: u32,
        first: u64,
        range: &Range<u64>,
        visit: &mut impl FnMut(&[(u64, u64)]),
    ) {
        let end = first + (1 << bits);
        match self {
            _ if first >= range.end || end <= range.start => {}
            Self::Empty => {}
            Self::Leaf(entries) if range.start <= first && end <= range.end => visit(entries),
            Self::Leaf(entries) => {
                let place = |position| entries.partition_point(|entry| entry.0 < position);
                visit(&entries[place(range.start)..place(range.end)]);
            }
            Self::Inner(children) => {
                let bits = bits - FANOUT_BITS;
                for (number, node) in (0..).zip(children.iter()) {
                    node.scan_below(bits, first + (number << bits), range, visit);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use raftkv_types::random::SplitMix64;

    #[test]
    fn map_and_its_clones_match_a_btree_map() {
        let (mut map, mut model, mut clones) = (PositionMap::Empty, BTreeMap::new(), Vec::new());
        // Adjacent positions force a split at every level.
        let position = |key| if key < 300 { key } else { SplitMix64::mix(key) >> 4 };
        for step in 0..15_000 {
            let key = position(step * 7919 % 5000);
            let value = (step < 10_000 && step % 7 > 0).then_some(step);
            assert_eq!(map.get(key), model.remove(&key));
            map.set(key, value);
            model.extend(value.map(|value| (key, value)));
            if step % 499 == 0 {
                clones.push((map.clone(), model.clone(), key / 3..key));
            }
        }
        assert!(matches!(map, PositionMap::Empty), "empty nodes are freed");
        for (map, model, range) in clones {
            let mut found = Vec::new();
            map.scan(&range, &mut |entries| found.extend_from_slice(entries));
            assert!(found.into_iter().eq(model.range(range).map(|(key, value)| (*key, *value))));
        }
    }
}
