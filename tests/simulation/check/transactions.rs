//! Atomicity and isolation check: transfers preserve their sum, and a counter updated under WATCH
//! loses no increment.

use std::collections::BTreeMap;

use super::counters::Counters;
use super::violation;

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// The outcomes of the increments of each counter.
    pub(crate) counts: Counters,
}

impl Transactions {
    /// Checks balances that one transaction has read. Each comes with the number of its group, and
    /// each group must sum to zero.
    pub(crate) fn sees(&self, amounts: &[(usize, i64)]) {
        let mut sums = BTreeMap::<usize, i64>::new();
        for (place, amount) in amounts {
            *sums.entry(*place).or_default() += amount;
        }
        if sums.values().any(|sum| *sum != 0) {
            violation!("transactions", "sums that are not zero: {amounts:?}");
        }
    }

    /// Checks the final value of counter `count` against `written`, the number of transactions that
    /// wrote it, and against the outcomes that the clients saw.
    pub(crate) fn ends(&self, count: u32, value: i64, written: i64) {
        if value != written {
            violation!("transactions", "count {count} is {value}, and was written {written} times");
        }
        self.counts.ends(count, value);
    }
}
