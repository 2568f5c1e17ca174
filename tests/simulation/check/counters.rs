//! Counter check: an increment is applied once if acknowledged, never if rejected, and at most once
//! if its outcome is unknown.

use std::collections::BTreeMap;

use super::violation;

#[derive(Debug, Default)]
pub(crate) struct Counters {
    counters: BTreeMap<u32, Counter>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    acknowledged: i64,
    unknown: i64,
}

impl Counters {
    pub(crate) fn acknowledged(&mut self, key: u32) {
        self.counters.entry(key).or_default().acknowledged += 1;
    }

    pub(crate) fn unknown(&mut self, key: u32) {
        self.counters.entry(key).or_default().unknown += 1;
    }

    /// Checks the final value of a counter.
    pub(crate) fn ends(&self, key: u32, value: i64) {
        // A counter whose increments were all refused has no record.
        let Counter { acknowledged, unknown } =
            self.counters.get(&key).copied().unwrap_or_default();
        if !(acknowledged..=acknowledged + unknown).contains(&value) {
            violation!(
                "exactly once",
                "counter {key} is {value} after {acknowledged} acknowledged and {unknown} unknown"
            );
        }
    }
}
