//! Atomicity and isolation check: transfers preserve their sum, and a counter updated under WATCH
//! loses no increment.

use std::collections::BTreeMap;

use super::counters::Counters;
use super::violation;

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// Counts by their numbers.
    pub(crate) counts: Counters,
}

impl Transactions {
    /// Amounts that somebody has seen at once, from one or more places, by place.
    pub(crate) fn sees(&self, amounts: &[(usize, i64)]) {
        let mut sums = BTreeMap::<usize, i64>::new();
        for (place, amount) in amounts {
            *sums.entry(*place).or_default() += amount;
        }
        if sums.values().any(|sum| *sum != 0) {
            violation!("transactions", "sums that are not zero: {amounts:?}");
        }
    }

    /// At the end a count has this value, and this is how often it was written.
    pub(crate) fn ends(&self, count: u32, value: i64, written: i64) {
        if value != written {
            violation!("transactions", "count {count} is {value}, and was written {written} times");
        }
        self.counts.ends(count, value);
    }
}
