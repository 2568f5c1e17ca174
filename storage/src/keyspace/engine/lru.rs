//! Approximate LRU: samples the cache in hash order, and offers the oldest keys of each sample.
//!
//! A sample, or *window*, is one range of key hashes across all databases. So each database
//! contributes keys in proportion to its size.

use raftkv_types::random::SplitMix64;

use crate::keyspace::db::item::Item;
use crate::keyspace::db::key_id::KeyId;
use crate::keyspace::db::tables::Tables;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::hash;

/// The oldest 1/8 of a window's keys are candidates for eviction.
pub(super) const SAMPLES_PER_CANDIDATE: usize = 8;
/// The size of a window at apply, where each key costs a look-up.
const APPLY_WINDOW_KEYS: usize = 2 * SAMPLES_PER_CANDIDATE;
const POSITIONS: u64 = 1 << hash::BITS;

/// A sample: the cache keys in a range of hashes, as (time of last use, key), sorted by key ID.
pub(super) struct Window {
    keys: Vec<(u64, KeyId)>,
    /// The number of such windows in the cache.
    count: usize,
}

impl Window {
    /// Samples about `keys` to `2 * keys` keys from the position `cursor` on, and advances
    /// `cursor`.
    pub(super) fn next(tables: &Tables, cursor: &mut u64, keys: usize) -> Self {
        let count = (tables.caches().map(|(_, cache)| cache.keys).sum::<usize>() / keys).max(1);
        let (start, end) = (*cursor, *cursor + POSITIONS.div_ceil(count as u64));
        *cursor = end % POSITIONS;
        let mut keys = Vec::with_capacity(2 * keys);
        for (db, cache) in tables.caches() {
            cache.sample(db, &(0..end.saturating_sub(POSITIONS)), &mut keys);
            cache.sample(db, &(start..end), &mut keys);
        }
        Self { keys, count }
    }

    /// Drops the keys of a sorted list.
    pub(super) fn exclude(&mut self, mut ids: &[KeyId]) {
        let Some((first, last)) = self.keys.first().zip(self.keys.last()) else { return };
        ids = &ids[ids.partition_point(|id| *id < first.1)..];
        if ids.first().is_some_and(|id| *id <= last.1) {
            self.keys.retain(|(_, key)| {
                ids = &ids[ids.iter().take_while(|id| *id < key).count()..];
                ids.first() != Some(key)
            });
        }
    }

    /// Returns the eviction candidates, oldest first. If the window is the whole cache, they are
    /// the oldest `keys_max` keys.
    pub(super) fn oldest(mut self, keys_max: usize) -> impl Iterator<Item = KeyId> {
        let offered =
            if self.count > 1 { self.keys.len().div_ceil(SAMPLES_PER_CANDIDATE) } else { keys_max };
        if offered < self.keys.len() {
            self.keys.select_nth_unstable(offered);
            self.keys.truncate(offered);
        }
        self.keys.sort_unstable();
        self.keys.into_iter().map(|(_, id)| id)
    }
}

/// Evicts at apply while `is_needed`, which must be false for an empty cache. All replicas must
/// choose the same keys, so this orders them by version. A change needs a new feature level.
#[inline(never)]
pub(super) fn evict_oldest(writer: &mut Writer<'_>, is_needed: impl Fn(&Writer<'_>) -> bool) {
    let mut cursor = SplitMix64::mix(writer.seed) % POSITIONS;
    while is_needed(writer) {
        let tables = writer.database.tables();
        let mut window = Window::next(tables, &mut cursor, APPLY_WINDOW_KEYS);
        for (time, id) in &mut window.keys {
            *time = tables.cache_item(*id).map_or(0, Item::version);
        }
        for id in window.oldest(usize::MAX) {
            let Some(database) = writer.database.change() else { return };
            database.evict(id, writer.index);
            if !is_needed(writer) {
                return;
            }
        }
    }
}
