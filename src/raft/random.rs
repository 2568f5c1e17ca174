//! The core's only source of chance: a seed.
//!
//! Two servers with the same seed and the same events do the same, which is what lets a test replay
//! a failure. Raft needs chance to keep two candidates from splitting the vote for ever (§5.2), and
//! a cluster needs it once, for its name.

use std::ops::Range;

use raftkv_storage::random::SplitMix64;

/// A SplitMix64 generator: one addition and three multiplications a number, and any seed is a good
/// one.
#[derive(Clone, Debug)]
pub(super) struct Random(SplitMix64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in the range. The tiny bias of the remainder does not matter to a timeout.
    pub(super) fn within(&mut self, range: &Range<u32>) -> u32 {
        let span = u64::from(range.end - range.start);
        let offset = u32::try_from(self.next() % span).expect("a remainder is below its divisor");
        range.start + offset
    }

    /// Returns 128 bits.
    pub(super) fn next_u128(&mut self) -> u128 {
        u128::from(self.next()) << 64 | u128::from(self.next())
    }
}
