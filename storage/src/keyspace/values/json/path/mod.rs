//! Paths into JSON documents, in Redis' two dialects: JSONPath and the legacy syntax.
//!
//! A legacy path is a JSONPath without its `$`; only the replies of commands differ. Every replica
//! evaluates a logged path, so a change to what one selects, or to the steps that it takes, needs a
//! new feature level.

pub(crate) mod difference;
mod filter;
mod parser;
mod select;

use filter::Condition;
use select::Walk;
pub(crate) use select::from_start;

use super::error::JsonError;
use super::limits::{Budget, PATH_BYTES_MAX};
use super::value::Json;

#[derive(Clone, Debug)]
pub(crate) struct Path {
    segments: Vec<Segment>,
    is_legacy: bool,
    has_regex: bool,
    /// Whether a filter has a path from `$`.
    refers_to_root: bool,
}

/// One step from a value to some of its children.
#[derive(Clone, Debug)]
struct Segment {
    /// Whether it also applies to every descendant (`..`).
    is_recursive: bool,
    selector: Selector,
}

#[derive(Clone, Debug)]
enum Selector {
    Name(String),
    /// A negative index counts from the end.
    Index(i64),
    Wildcard,
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    Filter(Box<Condition>),
    Union(Vec<Selector>),
}

/// A selected value.
#[derive(Debug)]
pub(crate) struct Match<'a> {
    pub(crate) value: &'a Json,
    /// Its position in each container from the root down. Names never need escaping this way.
    pub(crate) location: Vec<u32>,
}

impl Path {
    /// Parses a path of either dialect.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, JsonError> {
        Self::parse_within(text, &mut Budget::default())
    }

    /// As [`Path::parse`], for a command with several paths. Compiling a pattern takes steps.
    pub(crate) fn parse_within(text: &[u8], budget: &mut Budget) -> Result<Self, JsonError> {
        if text.len() > PATH_BYTES_MAX {
            return Err(JsonError::PathTooLong);
        }
        parser::parse(text, budget)
    }

    /// Returns whether a text is plainly a path of names and indexes, without parsing it. Such a
    /// path is [definite](Path::is_definite), if it is valid.
    pub(crate) fn is_plain(text: &[u8]) -> bool {
        let (mut is_in_brackets, mut previous) = (false, 0);
        text.iter().all(|byte| {
            is_in_brackets |= *byte == b'[';
            match (std::mem::replace(&mut previous, *byte), *byte) {
                (_, b'*' | b'?' | b',') | (b'.', b'.') => false,
                (_, b':') => !is_in_brackets,
                _ => true,
            }
        })
    }

    /// Estimates how often a path can reach the same value, without parsing it. Unions, `..` and
    /// the terms of a filter multiply that. `$` in a filter, `=~`, and a comparison of two lists
    /// of values repeat much work for each value.
    pub(crate) fn passes(text: &[u8]) -> usize {
        let count = |text: &[u8], part: &str| {
            text.windows(part.len()).filter(|it| *it == part.as_bytes()).count()
        };
        let filter = text.splitn(2, |byte| *byte == b'?').nth(1).unwrap_or_default();
        let has = |part| count(filter, part) > 0;
        let has_lists = has("*") || has("..") || has("?") || has("[") && has(":");
        let has_pairs = has_lists && count(filter, "@") > 1;
        let filtered = count(filter, "$") + count(filter, "=~") + usize::from(has_pairs);
        let doublings = count(text, ",") + 7 * (count(text, "..").saturating_sub(1) + filtered);
        let terms = 1 + count(filter, "||") + count(filter, "&&");
        2usize.saturating_pow(doublings.try_into().unwrap_or(u32::MAX)).saturating_mul(terms)
    }

    pub(crate) fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub(crate) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns whether it uses `=~`, whose results come from a library and must not be stored.
    pub(crate) fn has_regex(&self) -> bool {
        self.has_regex
    }

    /// Returns whether it has only names and indexes, and so at most one match.
    pub(crate) fn is_definite(&self) -> bool {
        self.segments.iter().all(|segment| {
            !segment.is_recursive
                && matches!(segment.selector, Selector::Name(_) | Selector::Index(_))
        })
    }

    /// Returns the matches in order. Fails only at the limits of a [`Budget`].
    pub(crate) fn select<'a>(&self, root: &'a Json) -> Result<Vec<&'a Json>, JsonError> {
        self.select_within(root, &mut Budget::default())
    }

    /// As [`Path::select`], for a command with several paths or keys.
    pub(crate) fn select_within<'a>(
        &self,
        root: &'a Json,
        budget: &mut Budget,
    ) -> Result<Vec<&'a Json>, JsonError> {
        let mut values = Vec::new();
        Walk::new(root, budget).select(&self.segments, root, &mut |walk, value| {
            values.push(value);
            walk.budget.count_match()
        })?;
        Ok(values)
    }

    /// Returns the matches with their locations.
    pub(crate) fn locate<'a>(
        &self,
        root: &'a Json,
        budget: &mut Budget,
    ) -> Result<Vec<Match<'a>>, JsonError> {
        locate(&self.segments, root, budget)
    }

    /// Returns the name at the end of the path, if it ends in one.
    pub(crate) fn last_name(&self) -> Option<&str> {
        if let Selector::Name(name) = &self.segments.last()?.selector { Some(name) } else { None }
    }

    /// As [`Path::locate`], without the last segment.
    pub(crate) fn locate_parents<'a>(
        &self,
        root: &'a Json,
        budget: &mut Budget,
    ) -> Result<Vec<Match<'a>>, JsonError> {
        locate(&self.segments[..self.segments.len().saturating_sub(1)], root, budget)
    }
}

fn locate<'a>(
    segments: &[Segment],
    root: &'a Json,
    budget: &mut Budget,
) -> Result<Vec<Match<'a>>, JsonError> {
    let mut matches = Vec::new();
    Walk::new(root, budget).select(segments, root, &mut |walk, value| {
        // An edit descends from the root again.
        walk.budget.spend(walk.location.len())?;
        matches.push(Match { value, location: walk.location.clone() });
        walk.budget.count_match()
    })?;
    Ok(matches)
}
