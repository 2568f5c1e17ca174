//! Eviction on the leader: decides when to evict which cache keys, and builds the log entries.
//!
//! Nothing here is replicated. The cache's *share* is `maxmemory` less the data that cannot be
//! evicted. A small part of the share stays free for the writes in flight.
//!
//! How much a write adds is known only once it is applied. So from feature level 8 on, it may pass
//! the limit, and the leader holds later writes while it evicts the least recently used keys.

use std::collections::VecDeque;

use super::batch::Batch;
use super::blame::estimate_or;
use super::keyspace::Keyspace;
use super::lru::{SAMPLES_PER_CANDIDATE, Window};
use super::memory::{estimate_indirect_growth, slack};
use crate::keyspace::commands::internal::cache::EVICT;
use crate::keyspace::db::key_id::KeyId;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::values::footprint::CACHE_ENTRY;
use crate::types::Index;

/// The headroom: 1/32 of the cache's share of `maxmemory` stays free.
const HEADROOM_PARTS: u64 = 32;
/// An eviction entry frees up to this many extra bytes, so that it covers several small writes.
const BATCH_BYTES: u64 = 64 << 10;
/// The fewest keys that are sampled to choose the least recently used ones.
const WINDOW_KEYS_MIN: usize = 128;
/// The most keys in unapplied eviction entries. Later writes wait for those entries.
const PENDING_KEYS_MAX: usize = 32 << 10;
/// The most unapplied eviction entries. Every new sample is checked against each of them.
const PENDING_ENTRIES_MAX: usize = 128;

/// The evictions that a leader has proposed in its term.
#[derive(Debug, Default)]
pub struct Evictor {
    /// The hash position at which the next sample of keys starts.
    cursor: u64,
    /// The unapplied entries, with their sorted keys and the bytes that they free.
    entries: VecDeque<(Index, Vec<KeyId>, u64)>,
    keys: usize,
    bytes: u64,
    /// The last known `maxmemory`, and the lowest memory use since it was set.
    limit: u64,
    lowest_used: u64,
}

/// The size of the data above which eviction starts, and the headroom above that.
fn threshold(keyspace: &Keyspace) -> Option<(u64, u64)> {
    let cache @ 1.. = keyspace.cache_bytes() else { return None };
    let limit @ 1.. = keyspace.cluster().maxmemory() else { return None };
    let headroom = limit.saturating_sub(keyspace.used_memory() - cache) / HEADROOM_PARTS;
    Some((limit - headroom, headroom))
}

impl Evictor {
    /// Returns whether an eviction entry is needed, and none is in flight.
    #[must_use]
    pub fn is_due(&self, keyspace: &Keyspace) -> bool {
        threshold(keyspace).is_some_and(|(start, _)| keyspace.used_memory() > start)
            && self.entries.back().is_none_or(|(index, ..)| *index <= keyspace.applied)
    }

    /// Returns whether writes must wait for evictions, if the unapplied entries add `growth` bytes.
    /// It becomes false once those entries and the evictions that are due have been applied.
    pub fn is_behind(&mut self, keyspace: &Keyspace, growth: u64) -> bool {
        let (limit, used) = (keyspace.cluster().maxmemory(), keyspace.used_memory());
        // Meeting a lower limit may take long. Writes continue meanwhile, unless the data grows.
        let is_new_limit = std::mem::replace(&mut self.limit, limit) != limit;
        self.lowest_used = if is_new_limit { used } else { self.lowest_used.min(used) };
        let base = limit.max(self.lowest_used).max(used - keyspace.cache_bytes());
        self.forget_applied(keyspace);
        (used + growth).saturating_sub(self.bytes).saturating_sub(base)
            > slack(limit).min(limit / 4)
    }

    fn forget_applied(&mut self, keyspace: &Keyspace) {
        while let Some((_, keys, bytes)) = self.entries.pop_front_if(|it| it.0 <= keyspace.applied)
        {
            self.bytes -= bytes;
            self.keys -= keys.len();
        }
    }

    /// Returns the next eviction entry, if one is needed. The caller must append it at `index`,
    /// after `unapplied_bytes` of entries. It also makes room for the arguments of the write
    /// `next`, so that they exceed the limit by no more than the allowed slack.
    pub fn plan(
        &mut self,
        keyspace: &Keyspace,
        index: Index,
        unapplied_bytes: usize,
        next: Option<&Batch>,
        keys_max: usize,
    ) -> Option<Batch> {
        self.forget_applied(keyspace);
        let (start, headroom) = threshold(keyspace)?;
        let beyond_headroom = |bytes: usize| ((bytes + bytes / 8) as u64).saturating_sub(headroom);
        let next = next.filter(|batch| batch.memory.growth >= Growth::Arguments);
        let reserved = beyond_headroom(next.map_or(0, Batch::size));
        let start = start.saturating_sub(reserved.saturating_sub(slack(start)));
        // Unapplied entries that exceed the cache's whole share are not counted: they may hold an
        // oversized key, which should be evicted instead of the others.
        let incoming = Some(beyond_headroom(unapplied_bytes))
            .filter(|bytes| *bytes / (HEADROOM_PARTS - 3) < headroom);
        // An overestimate evicts nothing, because apply stops at the target.
        let expected = keyspace.used_memory() + incoming.unwrap_or(0);
        let expected = expected.checked_sub(self.bytes).filter(|expected| *expected > start)?;
        let target = start.saturating_sub(BATCH_BYTES.min(headroom / 2));
        let keys_max = keys_max.min(PENDING_KEYS_MAX - self.keys);
        let (mut keys, bytes) = self.select(keyspace, expected - target, target, keys_max);
        if keys.is_empty() {
            return None;
        }
        let ids = Vec::from_iter(keys.iter().flat_map(|id| id.0.to_le_bytes()));
        keys.sort_unstable();
        self.keys += keys.len();
        self.entries.push_back((index, keys, bytes));
        self.bytes += bytes;
        let [target, version] = [target, keyspace.revision()].map(|number| number.to_string());
        Some(Batch::of_id(EVICT, &[target.as_bytes(), version.as_bytes(), &ids]))
    }

    /// Chooses keys that free up to `wanted` bytes, from one window. Also returns their size.
    fn select(
        &mut self,
        keyspace: &Keyspace,
        wanted: u64,
        target: u64,
        keys_max: usize,
    ) -> (Vec<KeyId>, u64) {
        let (tables, count) = (keyspace.database.tables(), keyspace.cache_keys());
        if keys_max == 0 || self.entries.len() == PENDING_ENTRIES_MAX || self.keys as u64 >= count {
            return (Vec::new(), 0);
        }
        // Evict oversized keys first. Making room for one would empty the cache, and still fail.
        let share = target.saturating_sub(keyspace.used_memory() - keyspace.cache_bytes());
        let oversized =
            tables.caches().filter(|(_, cache)| cache.largest.1 as u64 > share.max(wanted / 3));
        let mut keys = Vec::from_iter(oversized.map(|(db, it)| KeyId::at(db, it.largest.0)));
        keys.retain(|id| self.entries.iter().all(|(_, ids, _)| ids.binary_search(id).is_err()));
        let expected = keys_max.min(wanted.div_ceil(keyspace.cache_bytes() / count) as usize);
        let window_keys = WINDOW_KEYS_MIN.max(expected * SAMPLES_PER_CANDIDATE);
        for _ in 0..count.div_ceil(window_keys as u64) {
            if !keys.is_empty() {
                break;
            }
            let mut window = Window::next(tables, &mut self.cursor, window_keys);
            self.entries.iter().for_each(|(_, ids, _)| window.exclude(ids));
            keys.extend(window.oldest(keys_max));
        }
        let (mut taken, mut bytes) = (0, 0);
        while taken < keys.len().min(keys_max) && bytes < wanted {
            tables.prefetch(&keys, taken);
            bytes +=
                tables.cache_item(keys[taken]).map_or(0, |it| it.footprint() + CACHE_ENTRY) as u64;
            taken += 1;
        }
        keys.truncate(taken);
        (keys, bytes)
    }
}

impl Keyspace {
    /// Returns the part of [`Keyspace::used_memory`] that the cache keys take.
    #[inline]
    #[must_use]
    pub fn cache_bytes(&self) -> u64 {
        self.database.tables().cache_bytes()
    }

    /// Returns the number of cache keys.
    #[must_use]
    pub fn cache_keys(&self) -> u64 {
        self.database.tables().caches().map(|(_, cache)| cache.keys as u64).sum()
    }

    /// Returns whether apply lets a cache exceed the limit. The leader must then delay writes while
    /// [`Evictor::is_behind`] is true.
    #[inline]
    #[must_use]
    pub fn defers_eviction(&self) -> bool {
        self.database.tables().recency().is_some()
            && self.cluster().level.defers_eviction()
            && self.cluster().maxmemory() > 0
    }

    /// Estimates the bytes that a batch adds, from the keys as they are now.
    #[must_use]
    pub fn estimate_growth(&self, batch: &Batch) -> u32 {
        /// The overhead of one command, assuming that it creates a cache key with a TTL.
        const COMMAND_BYTES: usize = 150;
        let indirect = match batch.memory.growth {
            Growth::None | Growth::Bookkeeping => return 0,
            Growth::Arguments => 0,
            _ => {
                let estimate = || estimate_indirect_growth(self.database.tables(), batch.written());
                estimate_or(0, || [batch.written()], estimate)
            }
        };
        let bytes = indirect.saturating_add(batch.size() + COMMAND_BYTES * batch.len());
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Takes the number of keys that entries have evicted since the last call.
    pub fn take_evicted(&mut self) -> u64 {
        std::mem::take(&mut self.database.recorder.evicted_keys)
    }

    /// Marks as used the cache keys that this keyspace, its views and its forks have read since the
    /// last call. Returns the keys to report to the other nodes.
    #[inline]
    pub fn take_cache_reads(&mut self) -> Option<Vec<KeyId>> {
        let mut ids = std::mem::take(&mut *self.database.tables().recency()?.reads());
        self.database.touch_cache_keys(&mut ids);
        (!ids.is_empty()).then_some(ids)
    }

    /// Marks as used the cache keys that another node has read.
    pub fn add_cache_reads(&mut self, mut ids: Vec<KeyId>) {
        self.database.touch_cache_keys(&mut ids);
    }
}
