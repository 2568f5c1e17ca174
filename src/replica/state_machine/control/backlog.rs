//! Backlog: the age of the committed entries that a copy of the log lacks. Its memory grows with
//! the logarithm of that age.

use std::collections::VecDeque;

use raftkv_storage::types::Index;

/// The lag is accurate to `RESOLUTION_MS`, or for a long lag to 1/`RESOLUTION_DIVISOR` of it.
const RESOLUTION_MS: u64 = 100;
const RESOLUTION_DIVISOR: u64 = 32;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    reached: Index,
    /// Runs of committed entries above `reached`: the last index of each, and the monotonic time
    /// at which its first was committed.
    waiting: VecDeque<(Index, u64)>,
}

impl Backlog {
    pub(super) fn reached(&self) -> Index {
        self.reached
    }

    /// Records that the copy has the entries up to this index.
    pub(super) fn advance(&mut self, index: Index) {
        self.reached = self.reached.max(index);
        while self.waiting.pop_front_if(|(last, _)| *last <= self.reached).is_some() {}
    }

    pub(super) fn note_committed(&mut self, committed: Index, now_ms: u64) {
        let resolution_ms = RESOLUTION_MS.max(self.lag_ms(now_ms) / RESOLUTION_DIVISOR);
        match self.waiting.back_mut() {
            Some((last, _)) if *last >= committed => {}
            Some((last, since_ms)) if now_ms < *since_ms + resolution_ms => *last = committed,
            _ if committed > self.reached => self.waiting.push_back((committed, now_ms)),
            _ => {}
        }
    }

    pub(super) fn lag_ms(&self, now_ms: u64) -> u64 {
        self.waiting.front().map_or(0, |(_, since_ms)| now_ms.saturating_sub(*since_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_entry() {
        let mut backlog = Backlog::default();
        for second in 1..=5 {
            backlog.note_committed(second * 10, second * 1_000);
        }
        for (reached, lag_ms) in [(0, 5_000), (9, 5_000), (10, 4_000), (45, 1_000), (50, 0)] {
            backlog.advance(reached);
            assert_eq!(backlog.lag_ms(6_000), lag_ms, "at index {reached}");
        }
        backlog.note_committed(50, 7_000);
        assert_eq!(backlog.lag_ms(100_000), 0, "an idle cluster has no lag");
    }

    #[test]
    fn long_outage_takes_little_memory() {
        let mut backlog = Backlog::default();
        (1..=1_000_000).for_each(|second| backlog.note_committed(second, second * 1_000));
        assert!(backlog.waiting.len() < 500, "{} samples", backlog.waiting.len());
    }
}
