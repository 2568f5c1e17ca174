//! SplitMix64 (Steele, Lea and Flood), the project's seeded random number generator.
//!
//! Replicas draw from it when they apply commands such as `SPOP`, so its output is part of the log
//! format and must never change. It is not suitable for secrets.

/// A SplitMix64 generator. Every seed is valid.
#[derive(Clone, Debug, Hash)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// The amount by which each draw advances the state.
    pub const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

    /// Returns a generator whose state is `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next 64 bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(Self::INCREMENT);
        Self::mix(self.0)
    }

    /// The output function: a bijection in which every input bit affects every output bit.
    #[inline]
    #[must_use]
    pub const fn mix(mut mixed: u64) -> u64 {
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_matches_the_reference_sequence() {
        let mut random = SplitMix64::new(0);
        assert_eq!(random.next_u64(), 0xe220_a839_7b1d_cdaf);
        assert_eq!(random.next_u64(), 0x6e78_9e6a_a1b9_65f4);
    }
}
