//! A parsed query, whose fields are positions in the schema of one index.

mod conditions;
mod input;
pub(crate) mod matcher;
pub(crate) mod parser;
mod phrase;
mod similarity;
pub(crate) mod steps;
mod token;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::rc::Rc;

use super::vector::Probe;
use phrase::Phrase;
use steps::Steps;

pub(crate) use conditions::numeric_filter;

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
    /// The field has a matching term.
    Term(usize, Pattern),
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
    /// Returns the number of conditions that a look-up of one term cannot decide.
    fn scans(&self) -> usize {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.iter().map(Self::scans).sum(),
            Self::Not(part) => part.scans(),
            Self::Term(_, Pattern::Glob { .. } | Pattern::Numbers(_)) | Self::Phrase { .. } => 1,
            _ => 0,
        }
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
}

impl Pattern {
    /// Orders a term relative to the range of terms that may match.
    pub(crate) fn locate(&self, term: &[u8]) -> Ordering {
        match self {
            Self::Exact(wanted) => term.cmp(wanted),
            Self::Glob { prefix, .. } => term[..term.len().min(prefix.len())].cmp(prefix),
            Self::Numbers(range) if term < &range.start().to_be_bytes()[..] => Ordering::Less,
            Self::Numbers(range) => term.cmp(&range.end().to_be_bytes()).max(Ordering::Equal),
        }
    }

    pub(crate) fn matches(&self, term: &[u8], steps: &Steps) -> bool {
        self.locate(term).is_eq()
            && match self {
                Self::Glob { prefix, rest } if rest != b"*" => {
                    steps.match_glob(rest, &term[prefix.len()..])
                }
                _ => true,
            }
    }
}
