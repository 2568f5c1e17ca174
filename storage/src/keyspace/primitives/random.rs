//! Deterministic random sampling, seeded from the log entry so that all replicas agree.

use std::collections::BTreeSet;

use raftkv_types::random::SplitMix64;

use super::number::integer;
use super::reply::{OUT_OF_RANGE, Reply, SYNTAX};

/// The most draws with repetition. A short request could otherwise ask for any number of replies.
const REPEATED_MAX: u64 = 1 << 20;

/// The number of elements to draw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Count {
    /// This many distinct elements, or all if there are fewer.
    Different(usize),
    /// This many elements, with repetition.
    Repeated(u64),
}

/// A seeded source of random indexes.
#[derive(Clone, Debug)]
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Returns a number below `end`, which must not be zero.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        // The high half of the product is uniform, with a bias of at most `end / 2^64`.
        let product = u128::from(self.0.next_u64()) * end as u128;
        (product >> 64) as usize
    }

    /// Draws numbers below `end`, which may be zero. Fails if the count is too large.
    pub(crate) fn draw(&mut self, count: Count, end: usize) -> Result<Vec<usize>, Reply> {
        match count {
            Count::Different(count) => Ok(self.sample(count, end)),
            Count::Repeated(_) if end == 0 => Ok(Vec::new()),
            Count::Repeated(count) if count > REPEATED_MAX => Err(OUT_OF_RANGE),
            Count::Repeated(count) => Ok((0..count).map(|_| self.below(end)).collect()),
        }
    }

    /// Returns up to `count` distinct numbers below `end`, in ascending order.
    pub(crate) fn sample(&mut self, count: usize, end: usize) -> Vec<usize> {
        if count >= end {
            return (0..end).collect();
        }
        // Floyd's algorithm. It draws the numbers to omit instead, if those are fewer.
        let drawn = count.min(end - count);
        let mut chosen = BTreeSet::new();
        for last in end - drawn..end {
            let number = self.below(last + 1);
            if !chosen.insert(number) {
                chosen.insert(last);
            }
        }
        if drawn == count {
            return chosen.into_iter().collect();
        }
        (0..end).filter(|number| !chosen.contains(number)).collect()
    }
}

impl Count {
    /// Returns the number of draws with repetition, or zero if there are too many to be drawn.
    pub(crate) fn repeated(self) -> usize {
        match self {
            Self::Repeated(count @ ..=REPEATED_MAX) => count as usize,
            _ => 0,
        }
    }
}

/// Parses the count of HRANDFIELD, SRANDMEMBER or ZRANDMEMBER. A negative one allows repetition.
pub(crate) fn draw_count(text: &[u8]) -> Result<Count, Reply> {
    let count = integer(text)?;
    if count >= 0 {
        return Ok(Count::Different(usize::try_from(count).unwrap_or(usize::MAX)));
    }
    if count == i64::MIN {
        let (min, max) = (-i64::MAX, i64::MAX);
        let text = format!("ERR value is out of range, value must between {min} and {max}");
        return Err(Reply::error(text));
    }
    Ok(Count::Repeated(count.unsigned_abs()))
}

/// Parses the count of HRANDFIELD or ZRANDMEMBER, and the WITHVALUES or WITHSCORES option.
pub(crate) fn draw_options(args: &[&[u8]], option: &[u8]) -> Result<(Count, bool), Reply> {
    let (count, options) = args.split_first().ok_or(SYNTAX)?;
    let count = draw_count(count)?;
    let is_double = match options {
        [] => false,
        [word] if word.eq_ignore_ascii_case(option) => true,
        _ => return Err(SYNTAX),
    };
    match count {
        // Redis requires twice the count to fit an `i64`.
        Count::Different(count) if is_double && count > i64::MAX as usize / 2 => Err(OUT_OF_RANGE),
        count => Ok((count, is_double)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replaying SPOP from an old log must remove the same members.
    #[test]
    fn samples_never_change() {
        assert_eq!(Random::new(7).sample(5, 1000), [16, 388, 452, 582, 898]);
    }

    #[test]
    fn samples_are_fair() {
        let mut random = Random::new(7);
        let mut counts = [0u32; 10];
        for round in 0..10_000 {
            let sample = random.sample(round % 10, 10);
            assert_eq!(sample.len(), round % 10);
            assert!(sample.is_sorted_by(|a, b| a < b));
            sample.into_iter().for_each(|number| counts[number] += 1);
        }
        assert!(counts.iter().all(|count| (4_300..4_700).contains(count)), "{counts:?}");
        assert_eq!(random.sample(12, 10), (0..10).collect::<Vec<_>>());
    }
}
