//! Seeded random numbers for tests and benchmarks.
//!
//! A recorded seed reproduces a failure only while these methods map draws to the same results.

use std::ops::{Div, Range};

use raftkv_storage::random::SplitMix64;

use crate::command_line::is_ci;

/// A [`SplitMix64`] sequence with sampling methods. The field is its state, initially the seed.
#[derive(Clone, Debug)]
pub struct Random(pub u64);

impl Random {
    /// Returns an independent generator for one part of a run. Disabling one kind of fault then
    /// leaves the draws of the other parts unchanged, which shrinking relies on.
    pub fn for_part(seed: u64, part: &str) -> Self {
        part.bytes().fold(Self(seed), |mut mixed, byte| Self(mixed.next() ^ u64::from(byte)))
    }

    /// Returns the next 64 bits.
    #[allow(clippy::should_implement_trait, reason = "the sequence never ends")]
    #[inline]
    pub fn next(&mut self) -> u64 {
        let value = SplitMix64::new(self.0).next_u64();
        self.0 = self.0.wrapping_add(SplitMix64::INCREMENT);
        value
    }

    /// Returns a number in `0..end`. Panics if `end` is zero.
    #[inline]
    pub fn below(&mut self, end: usize) -> usize {
        self.below_u64(end as u64) as usize
    }

    /// Returns a number in `0..end`. Panics if `end` is zero.
    #[inline]
    pub fn below_u64(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// Returns a number in a non-empty range.
    pub fn within(&mut self, range: &Range<u64>) -> u64 {
        range.start + self.below_u64(range.end - range.start)
    }

    /// Returns true with probability 1/2.
    pub fn coin(&mut self) -> bool {
        self.next() & (1 << 40) != 0
    }

    /// Returns true with probability 1/`count`.
    pub fn one_in(&mut self, count: u64) -> bool {
        self.below_u64(count) == 0
    }

    /// Returns true with probability `rate`/1,000.
    pub fn per_mille(&mut self, rate: u64) -> bool {
        self.below_u64(1000) < rate
    }

    /// Returns true with probability `rate`/1,000,000. A rate of zero consumes no draw.
    pub fn per_million(&mut self, rate: u32) -> bool {
        rate != 0 && self.below_u64(1_000_000) < u64::from(rate)
    }

    /// Returns `length` random bytes.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let words: Vec<_> = (0..length.div_ceil(8)).map(|_| self.next().to_le_bytes()).collect();
        let mut bytes = words.into_flattened();
        bytes.truncate(length);
        bytes
    }

    /// Returns an element of a non-empty slice.
    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }
}

/// Returns how many of a slow test's random cases to run: all of them in CI, and otherwise a fifth.
pub fn sample<T: Div<Output = T> + From<u8>>(cases: T) -> T {
    if is_ci() { cases } else { cases / T::from(5) }
}

/// Returns the `SEED` environment variable, or 1, and prints it so that a failure can be replayed.
pub fn seed() -> u64 {
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    println!("SEED={seed}");
    seed
}
