//! Decides which flush backups are written, in which order, and which are given up for memory.
//!
//! A flush is *routine* if its database was flushed within the last hour, and it removes at most
//! twice as much as an earlier flush of that series. FLUSHALL counts as a database of its own. Only
//! routine flushes wait for the writer's pause, and only they are replaced by later ones.

use std::collections::BTreeMap;

use raftkv_archive::QUIET_MS;
use raftkv_frontends::backend::Flush;

/// Bounds the backlog while the location hangs.
const HELD_MAX: usize = 64;
/// From these percentages of the node's memory on, flushed keys are given up for new data.
/// Requests are refused from 90 % on.
const ROUTINE_PERCENT: u64 = 60;
const OTHER_PERCENT: u64 = 80;
/// New data counts from this fraction of the node's memory on.
const REFILL_PARTS: u64 = 64;

/// The keys of a flush, which stay in memory until they are written.
#[derive(Debug)]
pub(super) struct Held<V> {
    pub(super) flush: Flush,
    /// The memory of the keys.
    pub(super) bytes: u64,
    pub(super) is_routine: bool,
    /// `None` while it is being written.
    pub(super) view: Option<V>,
    /// The lowest sum of the live and the held data since the flush.
    lowest_total_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Backlog<V> {
    /// Oldest first.
    pub(super) held: Vec<Held<V>>,
    /// The time of each database's last flush, and the most bytes since its last quiet period.
    history: BTreeMap<Option<u8>, (u64, u64)>,
}

impl<V> Default for Backlog<V> {
    fn default() -> Self {
        Self { held: Vec::new(), history: BTreeMap::new() }
    }
}

impl<V> Backlog<V> {
    /// Adds a flush of `bytes`, after which `data_bytes` are live. Returns the replaced ones.
    pub(super) fn push(&mut self, flush: Flush, bytes: u64, view: V, data_bytes: u64) -> Vec<V> {
        let recent = self.history.get(&flush.db);
        let recent =
            recent.filter(|(last_ms, _)| flush.time_ms.saturating_sub(*last_ms) < QUIET_MS);
        let peak = recent.map(|(_, peak)| *peak);
        let is_routine = peak.is_some_and(|peak| bytes / 2 <= peak);
        self.history.insert(flush.db, (flush.time_ms, bytes.max(peak.unwrap_or(0))));

        let is_replaced = |old: &mut Held<V>| {
            old.view.is_some()
                && old.is_routine
                && old.flush.db == flush.db
                && old.bytes / 2 <= bytes
        };
        let mut replaced = Vec::from_iter(self.held.extract_if(.., is_replaced));
        let lowest_total_bytes = data_bytes + self.held_bytes() + bytes;
        self.held.push(Held { flush, bytes, is_routine, view: Some(view), lowest_total_bytes });
        if self.held.len() > HELD_MAX {
            let waiting = (0..self.held.len()).filter(|at| self.held[*at].view.is_some());
            let least = waiting.min_by_key(|at| (!self.held[*at].is_routine, self.held[*at].bytes));
            replaced.extend(least.map(|at| self.held.remove(at)));
        }
        replaced.into_iter().filter_map(|it| it.view).collect()
    }

    /// Returns the next flush to write. It stays in the backlog until [`Backlog::finish`].
    pub(super) fn start(&mut self, is_paused: bool) -> Option<Held<V>> {
        let due = self.held.iter_mut().filter(|it| !(is_paused && it.is_routine));
        let next = due.min_by_key(|it| it.is_routine)?;
        Some(Held { flush: next.flush.clone(), view: next.view.take(), ..*next })
    }

    /// Returns whether a write has started, and has been neither finished nor given up.
    pub(super) fn is_writing(&self) -> bool {
        self.held.iter().any(|it| it.view.is_none())
    }

    pub(super) fn finish(&mut self) {
        self.held.retain(|it| it.view.is_some());
    }

    /// Removes the flushes whose memory new data needs. Without new data a flush stays, because the
    /// node then uses no more memory than before it.
    pub(super) fn shed(&mut self, data_bytes: u64, heap: Option<u64>, limit: u64) -> Vec<Held<V>> {
        let total = data_bytes + self.held_bytes();
        let is_in_the_way = |it: &mut Held<V>| {
            it.lowest_total_bytes = it.lowest_total_bytes.min(total);
            let percent = if it.is_routine { ROUTINE_PERCENT } else { OTHER_PERCENT };
            heap.unwrap_or(total) >= limit / 100 * percent
                && total - it.lowest_total_bytes > limit / REFILL_PARTS
        };
        self.held.extract_if(.., is_in_the_way).collect()
    }

    fn held_bytes(&self) -> u64 {
        self.held.iter().map(|it| it.bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a flush whose view is its time.
    fn push(backlog: &mut Backlog<u64>, time_ms: u64, db: Option<u8>, bytes: u64) {
        backlog.push(Flush { time_ms, db, ..Flush::default() }, bytes, time_ms, 0);
    }

    fn write_all(backlog: &mut Backlog<u64>, is_paused: bool) -> Vec<u64> {
        let write =
            || backlog.start(is_paused).and_then(|it| it.view).inspect(|_| backlog.finish());
        std::iter::from_fn(write).collect()
    }

    #[test]
    fn unusual_flush_in_a_tight_loop_is_neither_replaced_nor_delayed() {
        let mut backlog = Backlog::default();
        for time in 0..1_000 {
            match time {
                300 => push(&mut backlog, time, None, 10),
                301 => push(&mut backlog, time, Some(2), 10),
                600 => push(&mut backlog, time, Some(1), 9_000),
                // It is routine after the larger one, but much smaller flushes do not replace it.
                700 => push(&mut backlog, time, Some(1), 5_000),
                _ => push(&mut backlog, time, Some(1), 100),
            }
        }
        assert_eq!(write_all(&mut backlog, true), [0, 300, 301, 600]);
        assert_eq!(write_all(&mut backlog, false), [700, 999]);
    }

    #[test]
    fn flush_after_a_quiet_hour_is_not_routine_and_the_backlog_is_bounded() {
        let mut backlog = Backlog::default();
        (0..100).for_each(|hour| push(&mut backlog, hour * QUIET_MS, None, 100));
        assert_eq!(write_all(&mut backlog, true).len(), HELD_MAX);
    }

    #[test]
    fn keys_are_given_up_only_if_new_data_needs_their_memory() {
        let mut backlog = Backlog::default();
        push(&mut backlog, 1, None, 300);
        push(&mut backlog, 2, None, 200);
        backlog.start(false);
        let mut shed = |data_bytes, heap| {
            let shed = backlog.shed(data_bytes, Some(heap), 1_000);
            (Vec::from_iter(shed.iter().map(|it| it.flush.time_ms)), backlog.is_writing())
        };
        assert_eq!(shed(0, 590), (vec![], true));
        assert_eq!(shed(0, 700), (vec![], true));
        assert_eq!(shed(100, 700), (vec![2], true));
        assert_eq!(shed(400, 810), (vec![1], false));

        push(&mut backlog, 3, Some(0), 900);
        assert!(backlog.shed(10, Some(950), 1_000).is_empty());
    }
}
