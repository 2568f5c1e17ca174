//! Tracking table: maps keys and prefixes to the clients to invalidate.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use crate::large;

/// The default of `tracking-table-max-keys`, as in Redis.
pub(crate) const KEYS_MAX: usize = 1_000_000;
/// The most bytes of the table: its keys, their overhead and their client IDs.
const TABLE_BYTES_MAX: usize = 256 << 20;
const KEY_COST_BYTES: usize = 96;
const ITEM_BYTES: usize = 8;
/// A table with more keys than this is dropped on a worker thread.
const DROPPED_KEYS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct TrackingTable {
    pub(super) keys: BTreeMap<Bytes, Vec<u64>>,
    pub(super) prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The number of pairs of key and client.
    pub(super) items: usize,
    /// The bytes of the keys, including their overhead.
    bytes: usize,
    pub(super) keys_max: usize,
    /// The key at which the next eviction starts looking.
    eviction_cursor: Bytes,
}

impl Default for TrackingTable {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            items: 0,
            bytes: 0,
            keys_max: KEYS_MAX,
            eviction_cursor: Bytes::new(),
        }
    }
}

impl TrackingTable {
    pub(super) fn track(&mut self, client: u64, key: &[u8]) {
        let clients = match self.keys.get_mut(key) {
            Some(clients) => clients,
            None => {
                self.bytes += key.len() + KEY_COST_BYTES;
                self.keys.entry(Bytes::copy_from_slice(key)).or_default()
            }
        };
        if let Err(position) = clients.binary_search(&client) {
            clients.insert(position, client);
            self.items += 1;
        }
    }

    pub(super) fn is_over(&self, excess_keys: usize) -> bool {
        self.keys.len() > self.keys_max.saturating_add(excess_keys)
            || self.bytes + self.items * ITEM_BYTES > TABLE_BYTES_MAX
    }

    pub(super) fn untrack(&mut self, key: &[u8]) -> Option<Vec<u64>> {
        let clients = self.keys.remove(key)?;
        self.bytes -= key.len() + KEY_COST_BYTES;
        self.items -= clients.len();
        Some(clients)
    }

    /// Evicts one key, round-robin in key order.
    pub(super) fn evict_next(&mut self) -> Option<(Bytes, Vec<u64>)> {
        let from = (Bound::Included(&self.eviction_cursor), Bound::Unbounded);
        let next = self.keys.range::<Bytes, _>(from).next().or_else(|| self.keys.iter().next());
        let key = next?.0.clone();
        let clients = self.untrack(&key)?;
        self.eviction_cursor = key.clone();
        Some((key, clients))
    }

    pub(super) fn clear(&mut self) {
        (self.items, self.bytes) = (0, 0);
        let keys = std::mem::take(&mut self.keys);
        // Freeing a million keys would stall the event loop.
        if keys.len() > DROPPED_KEYS_MAX {
            large::free(keys);
        }
    }

    /// Returns the subscribed prefixes that match a key.
    ///
    /// The greatest prefix that is not above the key either matches, or bounds the length of any
    /// that does, because all matches sort at or before it.
    pub(super) fn prefixes_of(&self, key: &[u8]) -> Vec<Bytes> {
        let mut found = Vec::new();
        let mut head = key;
        loop {
            let below = (Bound::Unbounded, Bound::Included(head));
            let Some((prefix, _)) = self.prefixes.range::<[u8], _>(below).next_back() else {
                return found;
            };
            let common = prefix.iter().zip(head).take_while(|(one, other)| one == other).count();
            if common < prefix.len() {
                head = &head[..common];
                continue;
            }
            found.push(prefix.clone());
            if common == 0 {
                return found;
            }
            head = &head[..common - 1];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(prefixes: &[&'static str]) -> TrackingTable {
        let prefixes = prefixes.iter().map(|prefix| (Bytes::from(*prefix), BTreeSet::from([1])));
        TrackingTable { prefixes: prefixes.collect(), ..TrackingTable::default() }
    }

    #[test]
    fn every_prefix_of_a_key_is_found() {
        let names = ["", "a", "ab", "abcde", "abd", "abz", "b", "aa", "abc:", "abcdf"];
        let table = table(&names);
        for key in ["", "a", "ab", "abc", "abcd", "abcde", "abcdef", "abx", "abzz", "b", "zz", "A"]
        {
            let mut expected: Vec<_> =
                names.iter().filter(|name| key.starts_with(**name)).collect();
            expected.sort_unstable_by(|one, other| other.cmp(one));
            let found = table.prefixes_of(key.as_bytes());
            assert!(
                found.iter().eq(expected.iter().map(|name| name.as_bytes())),
                "{key}: {found:?}"
            );
        }
    }

    #[test]
    fn sizes_stay_consistent_through_eviction_and_invalidation() {
        let check = |table: &TrackingTable, keys: usize, items: usize| {
            let names: usize = table.keys.keys().map(|key| key.len() + KEY_COST_BYTES).sum();
            assert_eq!((table.keys.len(), table.items, table.bytes), (keys, items, names));
            assert_eq!(table.items, table.keys.values().map(Vec::len).sum::<usize>());
        };
        let mut table = TrackingTable { keys_max: 3, ..TrackingTable::default() };
        for key in ["d", "a", "c", "b", "e", "f"] {
            [1, 2, 2].into_iter().for_each(|client| table.track(client, key.as_bytes()));
            while table.is_over(0) {
                table.evict_next();
            }
        }
        check(&table, 3, 6);
        assert_eq!(table.untrack(b"f"), Some(vec![1, 2]));
        check(&table, 2, 4);
        table.clear();
        check(&table, 0, 0);
    }
}
