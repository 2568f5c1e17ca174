//! The index of one database's cache keys, with the time of each key's last use.
//!
//! It holds only the keys that may be evicted now, so under `volatile-lru` only those with a TTL.
//! Its keys and their size follow from replicated state. The times are local, because reads are not
//! logged, so apply must never depend on them.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::position_map::PositionMap;
use super::scope::KeyFilter;
use crate::keyspace::db::imports::STAGING_PREFIX;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::key_id::KeyId;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::values::footprint;

/// The most buffered reads. Further ones are dropped until the event loop drains the buffer.
const READS_MAX: usize = 64 << 10;
/// Reads of keys that are already in the most recently used 1/64 are ignored. That saves most of
/// the work and traffic for hot keys.
const RECENT_KEYS_DIVISOR: u64 = 64;

/// The LRU clock and the buffer of reads, shared by all databases and their forks and views.
#[derive(Debug)]
pub(crate) struct Recency {
    /// A logical clock that each use of a key advances. It starts above all versions.
    clock: AtomicU64,
    reads: Mutex<Vec<KeyId>>,
}

impl Default for Recency {
    fn default() -> Self {
        Self { clock: AtomicU64::new(1 << 63), reads: Mutex::default() }
    }
}

impl Recency {
    /// Returns the reads that the indexes do not reflect yet.
    pub(crate) fn reads(&self) -> MutexGuard<'_, Vec<KeyId>> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The properties of a key, before or after a write, on which the index depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyState {
    pub(crate) footprint: usize,
    pub(crate) has_ttl: bool,
}

impl KeyState {
    pub(crate) const MISSING: Self = Self { footprint: 0, has_ttl: false };

    #[inline(always)]
    pub(crate) fn of(item: &Item) -> Self {
        Self { footprint: item.footprint(), has_ttl: item.deadline().is_some() }
    }
}

/// A clone is O(1).
#[derive(Clone, Debug)]
pub(crate) struct CacheIndex {
    pub(crate) filter: Arc<KeyFilter>,
    recency: Arc<Recency>,
    last_uses: PositionMap,
    pub(crate) keys: usize,
    /// The footprint of the keys, without that of this index.
    key_bytes: usize,
    /// The position and footprint of the largest recently written key. Not replicated.
    pub(crate) largest: (u64, usize),
}

impl CacheIndex {
    /// Indexes the evictable items. Each keeps its last use from `old`, or else gets its version.
    pub(crate) fn new<'a>(
        filter: Arc<KeyFilter>,
        recency: Arc<Recency>,
        items: impl Iterator<Item = &'a Item>,
        old: Option<&Self>,
    ) -> Self {
        let mut index = Self {
            filter,
            recency,
            last_uses: PositionMap::Empty,
            keys: 0,
            key_bytes: 0,
            largest: (0, 0),
        };
        for item in items {
            if index.may_evict(item) {
                let known = old.and_then(|old| old.last_uses.get(item.position));
                index.last_uses.set(item.position, known.or(Some(item.version())));
                index.keys += 1;
                index.key_bytes += item.footprint();
            }
        }
        index
    }

    /// Returns whether a key is declared as a cache key. An import's staging key never is, or its
    /// value could lose its first parts.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.filter.matches(key) && !key.starts_with(STAGING_PREFIX.as_bytes())
    }

    /// Returns whether a key belongs in this index.
    pub(crate) fn may_evict(&self, item: &Item) -> bool {
        (!self.filter.needs_ttl || item.deadline().is_some()) && self.covers(item.key())
    }

    /// Returns a cache key's footprint, or zero if the eviction policy exempts the key.
    pub(crate) fn counted(&self, key: KeyState) -> usize {
        if key.has_ttl || !self.filter.needs_ttl { key.footprint } else { 0 }
    }

    /// Returns the bytes that the index itself counts toward the memory limit.
    pub(crate) fn footprint(&self) -> usize {
        self.keys * footprint::CACHE_ENTRY
    }

    /// Returns the bytes that evicting all keys would free.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        (self.key_bytes + self.footprint()) as u64
    }

    /// Updates the index after a write. `before` and `after` are the key's footprints, or zero if
    /// it is not indexed. `is_used` tells whether any indexed key still has this position (hash).
    pub(crate) fn follow(&mut self, position: u64, before: usize, after: usize, is_used: bool) {
        self.keys = self.keys + usize::from(after > 0) - usize::from(before > 0);
        self.key_bytes = self.key_bytes + after - before;
        if after > self.largest.1 || position == self.largest.0 {
            self.largest = (position, after);
        }
        self.last_uses.set(position, is_used.then(|| self.recency.clock.fetch_add(1, Relaxed)));
    }

    /// Records a read, on any thread.
    pub(crate) fn note_read(&self, db: DbIndex, key: &[u8]) {
        if self.filter.matches(key)
            && let mut reads = self.recency.reads()
            && reads.len() < READS_MAX
        {
            reads.push(KeyId::new(db, key));
        }
    }

    /// Marks a key as just used. Returns false if it is missing, or was used recently enough.
    pub(crate) fn touch(&mut self, position: u64) -> bool {
        let fresh =
            self.recency.clock.load(Relaxed).saturating_sub(self.keys as u64 / RECENT_KEYS_DIVISOR);
        let is_stale = self.last_uses.get(position).is_some_and(|last_use| last_use < fresh);
        if is_stale {
            self.last_uses.set(position, Some(self.recency.clock.fetch_add(1, Relaxed)));
        }
        is_stale
    }

    /// Appends the last use and the ID of each key in a range of positions.
    pub(crate) fn sample(&self, db: DbIndex, range: &Range<u64>, output: &mut Vec<(u64, KeyId)>) {
        self.last_uses.scan(range, &mut |entries| {
            output.extend(entries.iter().map(|&(position, time)| (time, KeyId::at(db, position))));
        });
    }
}
