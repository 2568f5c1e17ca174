//! A parsed query, whose fields are positions in the schema of one index.

mod conditions;
pub(crate) mod input;
pub(crate) mod matcher;
pub(crate) mod parser;
mod phrase;
mod similarity;
pub(crate) mod steps;
mod token;

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;

use super::geo::Circle;
use super::stem;
use super::terms::StopWords;
use super::vector::Probe;
use phrase::Phrase;
use steps::Steps;

pub(crate) use conditions::{geo_filter, numeric_filter};

#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) filter: Node,
    /// The number of nodes of the filter.
    pub(crate) conditions: usize,
    /// Keeps only this many nearest documents, by the first of `distances`.
    pub(crate) nearest: Option<usize>,
    /// The distances that can be returned and sorted by, with their names.
    pub(crate) distances: Vec<(Vec<u8>, Rc<Ball>)>,
}

/// A condition on a document.
#[derive(Debug)]
pub(crate) enum Node {
    All,
    /// At least one part.
    And(Vec<Node>),
    /// Without parts it matches nothing.
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches every document. The inner condition only adds to the score.
    Optional(Box<Node>),
    /// Multiplies the score of the inner condition.
    Weighted(f64, Box<Node>),
    /// The field has a matching term. It adds nothing to the score.
    Term(usize, Pattern),
    Word(Word),
    /// A value of the field has the phrase. Each distinct word is an exact [`Node::Term`].
    Phrase {
        field: usize,
        phrase: Rc<Phrase>,
        words: Vec<Node>,
    },
    Missing(usize),
    Within(Rc<Ball>),
    Keys(BTreeSet<Vec<u8>>),
}

impl Node {
    /// Returns the number of conditions, including itself.
    pub(super) fn count(&self) -> usize {
        1 + match self {
            Self::And(parts) | Self::Or(parts) | Self::Phrase { words: parts, .. } => {
                parts.iter().map(Self::count).sum()
            }
            Self::Not(part) | Self::Optional(part) | Self::Weighted(_, part) => part.count(),
            _ => 0,
        }
    }

    /// Returns the number of conditions that a look-up of one term cannot decide.
    fn scans(&self) -> usize {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.iter().map(Self::scans).sum(),
            Self::Not(part) | Self::Optional(part) | Self::Weighted(_, part) => part.scans(),
            Self::Word(word) if word.is_glob() => word.terms.len(),
            Self::Term(_, Pattern::Exact(_)) => 0,
            Self::Term(..) | Self::Phrase { .. } => 1,
            _ => 0,
        }
    }
}

/// A word or a wildcard pattern in some TEXT fields. It is one term of a score.
#[derive(Debug)]
pub(crate) struct Word {
    /// Each field, in order, with the terms that match in it.
    pub(crate) terms: Vec<(usize, Pattern)>,
    /// The word as written in the query, if it ranks above the other words with its stem.
    preferred: Option<Vec<u8>>,
    /// The fields, terms and ranks of its posting lists, cached by the index that is searched.
    pub(super) lists: OnceCell<Vec<(usize, Pattern, Range<usize>)>>,
}

impl Word {
    fn node(terms: impl Iterator<Item = (usize, Pattern)>) -> Node {
        Node::Word(Self { terms: terms.collect(), preferred: None, lists: OnceCell::new() })
    }

    /// Returns the weight of one occurrence of a matching term. Other forms of the query's word
    /// weigh slightly less, which breaks ties and changes only the tenth digit of a score.
    pub(crate) fn share(&self, term: &[u8]) -> f64 {
        const OTHER_FORM: f64 = 1.0 - 1e-10;
        if self.preferred.as_ref().is_none_or(|form| form == term) { 1.0 } else { OTHER_FORM }
    }

    pub(crate) fn is_glob(&self) -> bool {
        matches!(self.terms.first(), Some((_, Pattern::Glob { .. })))
    }
}

/// The vectors of a field up to a distance from a probe.
#[derive(Debug)]
pub(crate) struct Ball {
    pub(crate) field: usize,
    pub(crate) probe: Probe,
    pub(crate) radius: f32,
}

impl Ball {
    pub(crate) fn contains(&self, distance: f32) -> bool {
        distance <= self.radius
    }
}

/// A set of terms.
#[derive(Clone, Debug)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    /// The terms with a prefix, whose rest matches a glob.
    Glob {
        prefix: Vec<u8>,
        rest: Vec<u8>,
    },
    /// Numbers, as [`terms::number`](super::terms::number) maps them.
    Numbers(RangeInclusive<u64>),
    /// The points in a circle, within a range of geohashes.
    Points(RangeInclusive<u64>, Rc<Circle>),
    /// The words with a stem.
    Stem {
        stem: Vec<u8>,
        stop_words: &'static StopWords,
    },
}

impl Pattern {
    /// Orders a term relative to the range of terms that may match.
    pub(crate) fn locate(&self, term: &[u8]) -> Ordering {
        match self {
            Self::Exact(wanted) => term.cmp(wanted),
            Self::Glob { prefix, .. } => term[..term.len().min(prefix.len())].cmp(prefix),
            Self::Stem { stem, .. } => term.first().cmp(&stem.first()),
            Self::Numbers(range) | Self::Points(range, _) => {
                let number = term.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
                number.cmp(&number.clamp(*range.start(), *range.end()))
            }
        }
    }

    pub(crate) fn matches(&self, term: &[u8], steps: &Steps<'_>) -> bool {
        self.locate(term).is_eq()
            && match self {
                Self::Glob { prefix, rest } if rest != b"*" => {
                    steps.match_glob(rest, &term[prefix.len()..])
                }
                Self::Points(_, circle) => circle.contains(term),
                Self::Stem { stem, stop_words } => {
                    const STEPS_PER_STEM: usize = 32;
                    steps.spend(STEPS_PER_STEM).is_ok()
                        && stem::stem(term, stop_words).is_some_and(|other| *other == **stem)
                }
                _ => true,
            }
    }
}
