//! The conditions of filters.
//!
//! A comparison holds if it does for any pair of values on its two sides, and `!=` is the negation
//! of `==`. So a missing value differs from everything. Values of different types have no order.

use std::cmp::Ordering;

use regex_lite::{Regex, RegexBuilder};

use super::Segment;
use super::select::Walk;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::{BYTES_PER_STEP, Budget, REGEX_BYTES_MAX};
use crate::keyspace::values::json::value::Json;

#[derive(Clone, Debug)]
pub(super) enum Condition {
    Any(Vec<Condition>),
    All(Vec<Condition>),
    Not(Box<Condition>),
    Exists(Operand),
    Compares(Operand, Operator, Operand),
    /// `=~` with a literal pattern.
    Matches(Operand, Pattern),
}

#[derive(Clone, Debug)]
pub(super) enum Operand {
    Literal(Json),
    /// A path from `@`.
    Relative(Vec<Segment>),
    /// A path from `$`.
    Absolute(Vec<Segment>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// `=~` with a pattern from the document.
    Matches,
}

/// A compiled regular expression.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    regex: Regex,
    /// An upper bound of its size in KiB. Matching takes that many steps per byte.
    size: usize,
}

impl Pattern {
    /// The library does not tell a size, so this tries ever larger limits.
    pub(super) fn compile(text: &str, budget: &mut Budget) -> Result<Self, JsonError> {
        let mut bytes = 1 << 10;
        loop {
            budget.spend(bytes / 4 + 4 * text.len())?;
            match RegexBuilder::new(text).size_limit(bytes).build() {
                Ok(regex) => return Ok(Self { regex, size: bytes >> 10 }),
                Err(_) if bytes < REGEX_BYTES_MAX => bytes *= 4,
                Err(error) => return Err(JsonError::Regex(error.to_string())),
            }
        }
    }

    fn matches(&self, value: &Json, budget: &mut Budget) -> Result<bool, JsonError> {
        let Some(text) = value.as_str() else { return Ok(false) };
        budget.spend((1 + text.len()) * self.size)?;
        Ok(self.regex.is_match(text))
    }
}

impl Condition {
    pub(super) fn holds<'a>(
        &self,
        walk: &mut Walk<'a, '_>,
        current: &'a Json,
    ) -> Result<bool, JsonError> {
        walk.budget.spend(1)?;
        match self {
            Self::Any(conditions) | Self::All(conditions) => {
                let decisive = matches!(self, Self::Any(_));
                for condition in conditions {
                    if condition.holds(walk, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Self::Not(condition) => Ok(!condition.holds(walk, current)?),
            Self::Exists(operand) => operand.any(walk, current, &mut |_, _| Ok(true)),
            Self::Compares(left, operator, right) => left.any(walk, current, &mut |walk, left| {
                let holds = &mut |walk: &mut Walk<'a, '_>, right: &Json| {
                    operator.holds(left, right, walk.budget)
                };
                right.any(walk, current, holds)
            }),
            Self::Matches(operand, pattern) => {
                operand.any(walk, current, &mut |walk, value| pattern.matches(value, walk.budget))
            }
        }
    }
}

type Test<'t, 'a, 'b> = &'t mut dyn FnMut(&mut Walk<'a, 'b>, &Json) -> Result<bool, JsonError>;

impl Operand {
    /// Returns whether one of its values passes a test.
    fn any<'a, 'b>(
        &self,
        walk: &mut Walk<'a, 'b>,
        current: &'a Json,
        test: Test<'_, 'a, 'b>,
    ) -> Result<bool, JsonError> {
        let (segments, start) = match self {
            Self::Literal(value) => return test(walk, value),
            Self::Relative(segments) => (segments, current),
            Self::Absolute(segments) => (segments, walk.root),
        };
        let mut has_passed = false;
        walk.select(segments, start, &mut |walk, value| {
            has_passed = has_passed || test(walk, value)?;
            Ok(())
        })?;
        Ok(has_passed)
    }
}

impl Operator {
    fn holds(self, left: &Json, right: &Json, budget: &mut Budget) -> Result<bool, JsonError> {
        if self == Self::Matches {
            let Some(text) = right.as_str() else { return Ok(false) };
            // Stored data that is no pattern matches nothing.
            return match Pattern::compile(text, budget) {
                Err(JsonError::Regex(_)) => Ok(false),
                pattern => pattern?.matches(left, budget),
            };
        }
        budget.spend(match (left, right) {
            (Json::Str(left), Json::Str(right)) => left.len().min(right.len()) / BYTES_PER_STEP,
            _ => left.weight().min(right.weight()) - 1,
        })?;
        let order = left.compare(right).or_else(|| (left == right).then_some(Ordering::Equal));
        Ok(order.is_some_and(|order| match self {
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
            Self::Equal | Self::Matches => order.is_eq(),
        }))
    }
}
