//! Finds the heaviest items of a stream in bounded memory, by the Space-Saving algorithm of
//! Metwally et al., with eviction in batches.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};

/// The most items. One that has more than 2 / `CAPACITY` of the total weight is always among them.
const CAPACITY: usize = 2_048;

#[derive(Debug)]
struct Entry<T> {
    /// The weight since the item was inserted.
    weight: u64,
    /// The most weight that the item may have had before.
    missed: u64,
    item: T,
}

/// Items by a keyed hash of their identity, so that a long key need not be stored.
#[derive(Debug)]
pub(super) struct Top<T> {
    entries: HashMap<u64, Entry<T>>,
    /// The most weight that an absent item may have had.
    missed: u64,
}

impl<T> Default for Top<T> {
    fn default() -> Self {
        Self { entries: HashMap::new(), missed: 0 }
    }
}

impl<T> Top<T> {
    /// Adds to the weight of an item, which `new` creates if it is absent.
    pub(super) fn add(&mut self, id: impl Hash, weight: u64, new: impl FnOnce() -> T) -> &mut T {
        if self.entries.len() >= CAPACITY {
            self.evict_lighter_half();
        }
        let (id, missed) = (self.entries.hasher().hash_one(id), self.missed);
        let new = || Entry { weight: 0, missed, item: new() };
        let entry = self.entries.entry(id).or_insert_with(new);
        entry.weight += weight;
        &mut entry.item
    }

    /// Returns the heaviest items first. A weight may be too low, but never too high.
    pub(super) fn heaviest(&self, count: usize) -> impl Iterator<Item = (&T, u64)> {
        let mut entries = Vec::from_iter(self.entries.values());
        entries.sort_unstable_by_key(|entry| Reverse(entry.weight));
        entries.into_iter().take(count).map(|entry| (&entry.item, entry.weight))
    }

    fn evict_lighter_half(&mut self) {
        let mut bounds = Vec::from_iter(self.entries.values().map(|it| it.weight + it.missed));
        let median = *bounds.select_nth_unstable(CAPACITY / 2).1;
        self.entries.retain(|_, entry| entry.weight + entry.missed > median);
        self.missed = median;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_hot_item_is_found_among_many_in_bounded_memory() {
        let mut top = Top::default();
        for item in 1..200_000 {
            top.add(item, 3, || item);
            if item >= 100_000 && item % 50 == 0 {
                top.add(0, 1, || 0);
            }
            assert!(top.entries.len() <= CAPACITY);
        }
        let (item, weight) = top.heaviest(1).next().unwrap();
        assert!(*item == 0 && (1_900..=2_000).contains(&weight), "{item}: {weight}");
    }
}
