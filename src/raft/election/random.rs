//! Seeded randomness for election timeouts (§5.2), nonces and the cluster id.
//!
//! The same seed and events give the same behaviour, so a test can replay a failure.

use std::ops::Range;

use raftkv_types::random::SplitMix64;

/// The core's only source of randomness.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in the range. The tiny bias of the remainder does not matter to a timeout.
    /// A range of one number draws nothing, and so leaves the generator's state unchanged.
    pub(crate) fn within(&mut self, range: &Range<u32>) -> u32 {
        let span = u64::from(range.end - range.start);
        if span == 1 {
            return range.start;
        }
        let offset = u32::try_from(self.next() % span).expect("a remainder is below its divisor");
        range.start + offset
    }

    /// Returns 128 bits.
    pub(crate) fn next_u128(&mut self) -> u128 {
        u128::from(self.next()) << 64 | u128::from(self.next())
    }
}
