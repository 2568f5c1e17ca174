//! BITOP: bitwise operations on strings.
//!
//! Shorter strings and missing keys are padded with zeros to the longest length.

use multiversion::multiversion;

use crate::keyspace::commands::events;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from};
use crate::keyspace::values::value::{Str, Value};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first string that no other has.
    Diff,
    /// The bits of the other strings that the first lacks.
    Diff1,
    /// The bits of the first string that some other has.
    AndOr,
    /// The bits that exactly one string has.
    One,
}

/// Each operator with its name and the feature level that adds it.
const OPERATORS: [(&str, Operator, FeatureLevel); 8] = [
    ("AND", Operator::And, FeatureLevel::V1),
    ("OR", Operator::Or, FeatureLevel::V1),
    ("XOR", Operator::Xor, FeatureLevel::V1),
    ("NOT", Operator::Not, FeatureLevel::V1),
    ("DIFF", Operator::Diff, FeatureLevel::V4),
    ("DIFF1", Operator::Diff1, FeatureLevel::V4),
    ("ANDOR", Operator::AndOr, FeatureLevel::V4),
    ("ONE", Operator::One, FeatureLevel::V4),
];

fn find(args: &[&[u8]]) -> Option<(&'static str, Operator, FeatureLevel)> {
    OPERATORS.into_iter().find(|(name, ..)| at(args, 0).eq_ignore_ascii_case(name.as_bytes()))
}

/// Parses the operator, and checks the number of source keys.
pub(super) fn operator(args: &[&[u8]], level: FeatureLevel) -> Result<Operator, Reply> {
    let (name, operator, _) = find(args).filter(|(.., since)| *since <= level).ok_or(SYNTAX)?;
    let sources = match (operator, from(args, 2).len()) {
        (Operator::Not, 2..) => "a single source key",
        (Operator::Diff | Operator::Diff1 | Operator::AndOr, ..2) => "at least two source keys",
        _ => return Ok(operator),
    };
    Err(Reply::error(format!("ERR BITOP {name} must be called with {sources}.")))
}

impl Operator {
    /// Combines strings. The result is as long as the longest.
    fn combine(self, strings: &[&[u8]]) -> Vec<u8> {
        let length = strings.iter().map(|string| string.len()).max().unwrap_or(0);
        let Some((first, others)) = strings.split_first() else { return Vec::new() };
        let padded = |bytes: &[u8]| fold(bytes, &[], length, |a, b| a | b);
        let union = || {
            others
                .split_first()
                .map_or(Vec::new(), |(first, others)| fold(first, others, length, |a, b| a | b))
        };
        match self {
            Self::And if others.is_empty() => padded(first),
            Self::And => fold(first, others, length, |a, b| a & b),
            Self::Or => fold(first, others, length, |a, b| a | b),
            Self::Xor => fold(first, others, length, |a, b| a ^ b),
            Self::Not => first.iter().map(|byte| !byte).collect(),
            Self::Diff => fold(first, others, length, |a, b| a & !b),
            Self::Diff1 => fold(first, &[&union()], length, |a, b| !a & b),
            Self::AndOr => fold(first, &[&union()], length, |a, b| a & b),
            Self::One => {
                let mut result = padded(first);
                let mut seen = result.clone();
                for other in others {
                    for ((once, seen), byte) in result.iter_mut().zip(&mut seen).zip(*other) {
                        *once = *once & !byte | byte & !*seen;
                        *seen |= byte;
                    }
                }
                result
            }
        }
    }
}

/// Applies an operator to strings from left to right, as if all had this length. A missing second
/// string counts as zeros. Each operator gets its own vectorised loops.
#[multiversion(targets("x86_64+avx2"))]
fn fold(first: &[u8], others: &[&[u8]], length: usize, operator: impl Fn(u8, u8) -> u8) -> Vec<u8> {
    let mut result = Vec::with_capacity(length);
    // The first two strings are combined as they are copied, which saves a pass.
    let second = others.first().copied().unwrap_or_default();
    let common = first.len().min(second.len());
    result.extend(first.iter().zip(second).map(|(a, b)| operator(*a, *b)));
    result.extend(first[common..].iter().map(|a| operator(*a, 0)));
    result.extend(second[common..].iter().map(|b| operator(0, *b)));
    result.resize(length, 0);
    let clears_rest = operator(u8::MAX, 0) == 0;
    for other in others.iter().skip(1) {
        let (common, rest) = result.split_at_mut(other.len());
        common.iter_mut().zip(*other).for_each(|(a, b)| *a = operator(*a, *b));
        if clears_rest {
            rest.fill(0);
        }
    }
    result
}

/// Stores the result, or deletes the destination if the result is empty.
pub(super) fn bitop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let operator = operator(args.from(0), writer.database.cluster().level)?;
    let strings = args.from(2).iter().map(|key| writer.string(key));
    let strings = strings.map(|string| Ok(string?.map_or(&[][..], Str::as_bytes)));
    let result = operator.combine(&strings.collect::<Result<Vec<_>, Reply>>()?);
    let length = result.len();
    if length == 0 {
        events::delete(writer, args.at(1));
    } else {
        events::replace(writer, args.at(1), Value::Str(Str::Long(&result.into())));
        writer.notify(EventClasses::STRING, "set", args.at(1));
    }
    Ok(number::reply(length))
}
