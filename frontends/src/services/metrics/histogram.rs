//! Lock-free histogram of durations.
//!
//! prometheus-client's own takes a lock per observation, and cannot add a pipeline's commands in
//! one step.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const US: u64 = 1_000;
const MS: u64 = 1_000_000;
const S: u64 = 1_000_000_000;

/// Bucket bounds for requests and syncs: from 25 µs to the request timeout.
#[rustfmt::skip]
pub(super) const REQUEST_BOUNDS_NS: &[u64] = &[
    25 * US, 50 * US, 100 * US, 250 * US, 500 * US, MS, 2_500 * US, 5 * MS, 10 * MS, 25 * MS,
    50 * MS, 100 * MS, 250 * MS, 500 * MS, S, 2_500 * MS, 5 * S, 10 * S,
];

/// Bucket bounds for snapshots, which are throttled and can take minutes.
pub(super) const SNAPSHOT_BOUNDS_NS: &[u64] =
    &[10 * MS, 50 * MS, 250 * MS, S, 5 * S, 15 * S, 60 * S, 300 * S, 1_800 * S];

/// Bucket bounds for percentiles: eight equal steps per power of two, from 1 µs to 67 s.
pub(super) const FINE_BOUNDS_NS: &[u64] = &{
    let mut bounds = [0; 26 * 8 + 1];
    let mut at = 0;
    while at < bounds.len() {
        bounds[at] = (US << (at / 8)) / 8 * (8 + at as u64 % 8);
        at += 1;
    }
    bounds
};

/// Counts durations by bucket.
#[derive(Debug)]
pub(super) struct Histogram {
    bounds_ns: &'static [u64],
    counts: Box<[AtomicU64]>,
    /// In microseconds, since a pipelined load would overflow nanoseconds within months.
    sum_us: AtomicU64,
}

/// A copy of a histogram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Buckets {
    /// The inclusive upper bounds in nanoseconds, ascending.
    pub bounds_ns: &'static [u64],
    /// The observations in each bucket alone. There is one more count than bounds: the last is for
    /// the observations above all bounds.
    pub counts: Vec<u64>,
    /// The sum of all observations in microseconds.
    pub sum_us: u64,
}

impl Histogram {
    pub(super) fn new(bounds_ns: &'static [u64]) -> Self {
        let counts = (0..=bounds_ns.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds_ns, counts, sum_us: AtomicU64::new(0) }
    }

    /// Adds `count` observations of one duration.
    pub(super) fn record(&self, duration: Duration, count: u64) {
        let ns = self.count(duration, count);
        self.sum_us.fetch_add(ns.saturating_mul(count).saturating_add(US / 2) / US, Relaxed);
    }

    /// As [`Histogram::record`], but leaves the sum alone. Returns the duration in nanoseconds.
    pub(super) fn count(&self, duration: Duration, count: u64) -> u64 {
        let ns = nanoseconds(duration);
        self.counts[self.bounds_ns.partition_point(|bound| *bound < ns)].fetch_add(count, Relaxed);
        ns
    }

    pub(super) fn buckets(&self) -> Buckets {
        let counts = self.counts.iter().map(|count| count.load(Relaxed)).collect();
        Buckets { bounds_ns: self.bounds_ns, counts, sum_us: self.sum_us.load(Relaxed) }
    }

    pub(super) fn clear(&self) {
        self.counts.iter().chain([&self.sum_us]).for_each(|count| count.store(0, Relaxed));
    }
}

impl Buckets {
    /// Returns the number of observations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Adds the observations of a histogram with the same bounds.
    pub(super) fn merged_with(mut self, other: &Self) -> Self {
        self.counts.iter_mut().zip(&other.counts).for_each(|(count, more)| *count += more);
        Self { sum_us: self.sum_us.wrapping_add(other.sum_us), ..self }
    }

    /// Returns each bucket's bound with the observations up to it. The last bucket, which has no
    /// bound, gets twice the one before it.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let bounds = self.bounds_ns.iter().copied().chain(self.bounds_ns.last().map(|it| it * 2));
        bounds.zip(&self.counts).scan(0, |total, (bound, count)| {
            *total += count;
            Some((bound, *total))
        })
    }

    /// Returns the bound of the bucket that holds a percentile, from 0 to 100.
    pub(crate) fn percentile_ns(&self, percentile: f64) -> u64 {
        let rank = ((self.count() as f64 * percentile / 100.0).ceil() as u64).max(1);
        self.cumulative().find(|(_, total)| *total >= rank).map_or(0, |(bound, _)| bound)
    }
}

pub(super) fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_the_last_bucket_is_open() {
        let histogram = Histogram::new(&[MS, S]);
        histogram.record(Duration::from_millis(1), 3);
        histogram.record(Duration::from_nanos(MS + 1), 1);
        histogram.record(Duration::from_secs(7), 2);
        let buckets = histogram.buckets();
        assert_eq!((buckets.counts, buckets.sum_us), (vec![3, 1, 2], 14_004_000));
    }

    #[test]
    fn percentiles_are_at_most_an_eighth_too_high() {
        assert!(FINE_BOUNDS_NS.is_sorted_by(|low, high| low < high));
        let histogram = Histogram::new(FINE_BOUNDS_NS);
        (1..=1000).for_each(|us| histogram.record(Duration::from_micros(us), 1));
        for (percentile, exact_us) in [(0.0, 1), (50.0, 500), (99.0, 990), (100.0, 1000)] {
            let (found, exact) = (histogram.buckets().percentile_ns(percentile), exact_us * US);
            assert!((exact..=exact + exact / 8).contains(&found), "p{percentile}: {found}");
        }
    }
}
