//! BITOP: bitwise operations on strings.
//!
//! Shorter strings and missing keys are padded with zeros to the longest length.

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
        let mut result = Vec::with_capacity(length);
        result.extend_from_slice(first);
        result.resize(length, 0);
        let union = |mut bits: Vec<u8>| {
            others.iter().for_each(|other| merge(&mut bits, other, |a, b| a | b));
            bits
        };
        match self {
            Self::And => {
                for other in others {
                    merge(&mut result, other, |a, b| a & b);
                    result[other.len()..].fill(0);
                }
            }
            Self::Or => return union(result),
            Self::Xor => others.iter().for_each(|other| merge(&mut result, other, |a, b| a ^ b)),
            Self::Not => result.iter_mut().for_each(|byte| *byte = !*byte),
            Self::Diff => others.iter().for_each(|other| merge(&mut result, other, |a, b| a & !b)),
            Self::Diff1 => merge(&mut result, &union(vec![0; length]), |a, b| !a & b),
            Self::AndOr => merge(&mut result, &union(vec![0; length]), |a, b| a & b),
            Self::One => {
                let mut seen = result.clone();
                for other in others {
                    for ((once, seen), byte) in result.iter_mut().zip(&mut seen).zip(*other) {
                        *once = *once & !byte | byte & !*seen;
                        *seen |= byte;
                    }
                }
            }
        }
        result
    }
}

/// Combines the common prefix of two strings. Each operator gets its own vectorised loop.
fn merge(result: &mut [u8], other: &[u8], operator: impl Fn(u8, u8) -> u8) {
    result.iter_mut().zip(other).for_each(|(byte, other)| *byte = operator(*byte, *other));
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
