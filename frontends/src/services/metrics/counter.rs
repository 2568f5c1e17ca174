//! Lock-free counters and gauges.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::{SystemTime, UNIX_EPOCH};

/// A number that only grows. INFO shows its growth since CONFIG RESETSTAT.
#[derive(Debug, Default)]
pub struct Counter {
    total: AtomicU64,
    at_reset: AtomicU64,
}

impl Counter {
    /// Adds to the counter.
    #[inline]
    pub fn add(&self, count: u64) {
        if count > 0 {
            self.total.fetch_add(count, Relaxed);
        }
    }

    /// Returns the sum since the node started.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Returns the sum since the last reset.
    pub(crate) fn value(&self) -> u64 {
        self.total().saturating_sub(self.at_reset.load(Relaxed))
    }

    pub(crate) fn reset(&self) {
        self.at_reset.store(self.total(), Relaxed);
    }
}

/// A measurement that is absent until it is first set.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Replaces the value.
    pub fn set(&self, value: u64) {
        // Zero stands for no value.
        self.0.store(value.saturating_add(1), Relaxed);
    }

    /// Replaces the value by a Unix time in seconds.
    pub fn set_time(&self, time: SystemTime) {
        self.set(unix_s(time));
    }

    /// Returns the value, if one has been set.
    pub fn get(&self) -> Option<u64> {
        self.0.load(Relaxed).checked_sub(1)
    }
}

/// The number of clients in some state.
#[derive(Debug, Default)]
pub(crate) struct Occupancy(AtomicU64);

/// Counts one client until it is dropped.
#[derive(Debug)]
pub(crate) struct Occupant<'a>(&'a Occupancy);

impl Occupancy {
    pub(crate) fn enter(&self) -> Occupant<'_> {
        self.0.fetch_add(1, Relaxed);
        Occupant(self)
    }

    /// Returns the count. The caller also sees all that a client did before it left.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Acquire)
    }
}

impl Drop for Occupant<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Release);
    }
}

pub(super) fn unix_s(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
