//! Sorted set ranges: by rank, by score, or lexicographic among equal scores.
//!
//! Each resolves to a range of ranks, so finding, counting and skipping take logarithmic time.

use std::ops::Range as Places;

use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::zset::Zset;

/// The kind of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Name,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Range<'a> {
    /// A range of ranks. Negative ranks count from the end.
    Rank(i64, i64),
    /// A range of scores.
    Score(ScoreBound, ScoreBound),
    /// A lexicographic range.
    Name(NameBound<'a>, NameBound<'a>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ScoreBound {
    score: f64,
    is_exclusive: bool,
}

/// A bound of a lexicographic range.
#[derive(Clone, Copy, Debug)]
pub(super) enum NameBound<'a> {
    /// Before all names.
    First,
    /// After all names.
    Last,
    Including(&'a [u8]),
    Excluding(&'a [u8]),
}

impl<'a> Range<'a> {
    /// Reads a range from its lower and its upper end.
    pub(super) fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Reply> {
        match by {
            By::Rank => Ok(Self::Rank(integer(min)?, integer(max)?)),
            By::Score => {
                let error = Reply::error("ERR min or max is not a float");
                let ends = ScoreBound::parse(min).zip(ScoreBound::parse(max));
                ends.map(|(min, max)| Self::Score(min, max)).ok_or(error)
            }
            By::Name => {
                let error = Reply::error("ERR min or max not valid string range item");
                let ends = NameBound::parse(min).zip(NameBound::parse(max));
                ends.map(|(min, max)| Self::Name(min, max)).ok_or(error)
            }
        }
    }

    /// Returns the ascending ranks of the members in the range. With `is_back`, rank arguments
    /// count from the highest score.
    pub(super) fn places(&self, zset: &Zset, is_back: bool) -> Places<usize> {
        match self {
            &Self::Rank(start, stop) => {
                let len = zset.len();
                let ranks = number::places((start, stop), len);
                if is_back { len - ranks.end..len - ranks.start } else { ranks }
            }
            Self::Score(min, max) => {
                let start = zset.count_below(|score| !min.is_before(score));
                let end = zset.count_below(|score| max.is_behind(score));
                start..end.max(start)
            }
            Self::Name(min, max) => names(zset, *min, *max, is_back),
        }
    }
}

/// A lexicographic range is undefined if the scores differ, but Redis still gives a repeatable
/// result for a small set. It walks from its starting end to the first member in range, and on to
/// the first member out of range.
fn names(zset: &Zset, min: NameBound<'_>, max: NameBound<'_>, is_back: bool) -> Places<usize> {
    if zset.ordered().is_some() {
        let start = zset.partition_point(|_, name| !min.is_before(name));
        let end = zset.partition_point(|_, name| max.is_behind(name));
        return start..end.max(start);
    }
    let len = zset.len();
    let is_outside = |place, is_inside: &dyn Fn(&[u8]) -> bool| {
        zset.at(place).is_none_or(|member| !is_inside(member.name()))
    };
    let (is_low, is_high) = (|name: &[u8]| max.is_behind(name), |name: &[u8]| min.is_before(name));
    if is_outside(len.wrapping_sub(1), &is_high) || is_outside(0, &is_low) {
        return 0..0;
    }
    if is_back {
        let mut below = zset.iter_back(0..len).map(|member| is_low(member.name()));
        let end = len - below.position(|is_low| is_low).unwrap_or(len);
        let run = zset.iter_back(0..end).take_while(|member| is_high(member.name())).count();
        return end - run..end;
    }
    let start = zset.iter(0..len).position(|member| is_high(member.name())).unwrap_or(len);
    let run = zset.iter(start..len).take_while(|member| is_low(member.name())).count();
    start..start + run
}

impl ScoreBound {
    fn parse(text: &[u8]) -> Option<Self> {
        let (number, is_exclusive) = match text {
            [b'(', number @ ..] => (number, true),
            number => (number, false),
        };
        Some(Self { score: double::parse_bound(number)?, is_exclusive })
    }

    /// Returns whether a score satisfies this as a lower bound.
    fn is_before(&self, score: f64) -> bool {
        if self.is_exclusive { self.score < score } else { self.score <= score }
    }

    /// Returns whether a score satisfies this as an upper bound.
    fn is_behind(&self, score: f64) -> bool {
        if self.is_exclusive { score < self.score } else { score <= self.score }
    }
}

impl<'a> NameBound<'a> {
    fn parse(text: &'a [u8]) -> Option<Self> {
        match text {
            [b'-'] | [b'-', 0, ..] => Some(Self::First),
            [b'+'] | [b'+', 0, ..] => Some(Self::Last),
            [b'[', name @ ..] => Some(Self::Including(name)),
            [b'(', name @ ..] => Some(Self::Excluding(name)),
            _ => None,
        }
    }

    /// Returns whether a name satisfies this as a lower bound.
    fn is_before(&self, name: &[u8]) -> bool {
        match self {
            Self::First => true,
            Self::Last => false,
            Self::Including(bound) => *bound <= name,
            Self::Excluding(bound) => *bound < name,
        }
    }

    /// Returns whether a name satisfies this as an upper bound.
    fn is_behind(&self, name: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Including(bound) => name <= *bound,
            Self::Excluding(bound) => name < *bound,
        }
    }
}
