//! ZUNION, ZINTER and ZDIFF, their STORE variants, and ZINTERCARD.
//!
//! Intermediate results share the memory of the source sets instead of copying members.

use std::cmp::Ordering;

use bytes::Bytes;

use super::source::{Source, source_members};
use crate::keyspace::commands::events;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::number::{self, integer, natural};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::keys::numbered;
use crate::keyspace::spec::work;
use crate::keyspace::values::members;
use crate::keyspace::values::zset::{Zset, compare};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

/// The use that the command makes of the combined set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Show,
    Count,
    Store,
}

/// The AGGREGATE option: how the scores of a member are combined.
#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sets that have the member.
    Count,
}

/// Members with their scores, in no order.
pub(crate) type Members = Vec<(f64, Bytes)>;

/// Sources and options.
struct CombineArgs<'a> {
    /// Each source with its weight.
    sources: Vec<(Source<'a>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The most members to be counted; zero is no limit.
    limit: usize,
}

/// Parses the number of sources, which is validated before any key is read.
fn source_count(args: &[&[u8]], command: &str) -> Result<usize, Reply> {
    let count = integer(at(args, 0))?;
    if count < 1 {
        let text = format!("ERR at least 1 input key is needed for '{command}' command");
        return Err(Reply::error(text));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    numbered(args, count)?;
    Ok(count)
}

/// Validates the number of sources of a STORE command. As in Redis, later arguments are checked
/// only after the sources' types.
pub(super) fn check_sources(args: &[&[u8]], command: &str) -> Result<(), Reply> {
    source_count(from(args, 1), command).map(drop)
}

impl<'a> CombineArgs<'a> {
    /// Reads arguments from the number of sources on.
    fn parse(
        reader: &Reader<'a>,
        args: &[&[u8]],
        (operation, purpose): (SetOperation, Use),
        command: &str,
    ) -> Result<Self, Reply> {
        let count = source_count(args, command)?;
        let (keys, mut options) = numbered(args, count)?;
        let source = |key: &&[u8]| source_members(reader, key).map(|source| (source, 1.0));
        let sources: Vec<_> = keys.iter().map(source).collect::<Result<_, _>>()?;
        let aggregate = Aggregate::Sum;
        let mut request = Self { sources, aggregate, with_scores: false, limit: 0 };
        let has_weights = operation != SetOperation::Difference && purpose != Use::Count;
        while let Some((option, rest)) = options.split_first() {
            options = match upper(option, &mut [0; 16]) {
                b"WEIGHTS" if has_weights && rest.len() >= keys.len() => request.weigh(rest)?,
                b"AGGREGATE" if has_weights && !rest.is_empty() => {
                    request.aggregate = Aggregate::parse(rest[0], reader.cluster.level)?;
                    &rest[1..]
                }
                b"WITHSCORES" if purpose == Use::Show => {
                    request.with_scores = true;
                    rest
                }
                b"LIMIT" if purpose == Use::Count && !rest.is_empty() => {
                    request.limit = natural(rest[0], 0, "ERR LIMIT can't be negative")?;
                    &rest[1..]
                }
                _ => return Err(SYNTAX),
            };
        }
        Ok(request)
    }

    /// Reads a weight for each source, and returns what follows.
    fn weigh<'s, 'b>(&mut self, args: &'s [&'b [u8]]) -> Result<&'s [&'b [u8]], Reply> {
        let (weights, rest) = args.split_at(self.sources.len());
        for ((_, weight), text) in self.sources.iter_mut().zip(weights) {
            let error = Reply::error("ERR weight value is not a float");
            *weight = double::parse(text).ok_or(error)?;
        }
        Ok(rest)
    }

    /// Computes the result of the operation.
    fn members(&mut self, operation: SetOperation) -> Members {
        match operation {
            SetOperation::Union => self.union(),
            SetOperation::Intersection => self.intersection(usize::MAX).collect(),
            SetOperation::Difference => self.difference(),
        }
    }

    /// Sorts the sources by size, as Redis does. The order of additions affects the last digits of
    /// scores.
    fn smallest_first(&mut self) {
        self.sources.sort_by_key(|(source, _)| source.len());
    }

    fn union(&mut self) -> Members {
        self.smallest_first();
        let mut all = Vec::with_capacity(self.sources.iter().map(|(source, _)| source.len()).sum());
        for (source, weight) in &self.sources {
            let members = source.members();
            all.extend(members.map(|(score, name)| {
                (members::head(&name), name, number_or_zero(self.aggregate.term(score, *weight)))
            }));
        }
        // Sort by hash, which is faster to compare than names. Equal members keep the order of
        // their sources.
        if self.sources.len() > 1 {
            all.sort_by(|(head, name, _), (other_head, other, _)| {
                head.cmp(other_head).then_with(|| name.cmp(other))
            });
        }
        let mut union = Members::new();
        for (_, name, score) in all {
            match union.last_mut() {
                Some((sum, last)) if *last == name => *sum = self.aggregate.of(*sum, score),
                _ => union.push((score, name)),
            }
        }
        union
    }

    /// Returns the common members among the first `visited` members of the smallest source.
    fn intersection(&mut self, visited: usize) -> impl Iterator<Item = (f64, Bytes)> {
        self.smallest_first();
        let (first, others) = self.sources.split_first().expect("there is at least one source");
        let ((first, weight), aggregate) = (*first, self.aggregate);
        let mut others =
            Vec::from_iter(others.iter().map(|(it, weight)| (it.scores_of(first), *weight)));
        first.members_by_hash().take(visited).filter_map(move |(score, name)| {
            let mut score = number_or_zero(aggregate.term(score, weight));
            for (score_of, weight) in &mut others {
                score = aggregate.of(score, aggregate.term(score_of(&name)?, *weight));
            }
            Some((score, name))
        })
    }

    fn difference(&self) -> Members {
        let (first, others) = self.sources.split_first().expect("there is at least one source");
        let is_left =
            |(_, name): &(f64, Bytes)| others.iter().all(|(other, _)| other.score(name).is_none());
        first.0.members().filter(is_left).collect()
    }
}

impl Aggregate {
    fn parse(text: &[u8], level: FeatureLevel) -> Result<Self, Reply> {
        match upper(text, &mut [0; 16]) {
            b"SUM" => Ok(Self::Sum),
            b"MIN" => Ok(Self::Min),
            b"MAX" => Ok(Self::Max),
            b"COUNT" if level.follows_redis_8_8() => Ok(Self::Count),
            _ => Err(SYNTAX),
        }
    }

    /// Returns what one set contributes to a member's score.
    fn term(self, score: f64, weight: f64) -> f64 {
        if let Self::Count = self { weight } else { score * weight }
    }

    /// Combines two scores. The second may be NaN, which is neither less nor greater.
    fn of(self, a: f64, b: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => number_or_zero(a + b),
            Self::Min if b < a => b,
            Self::Max if b > a => b,
            Self::Min | Self::Max => a,
        }
    }
}

/// NaN, from infinity times zero or infinity minus infinity, counts as zero.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// Sorts members by score.
pub(crate) fn in_order(mut members: Members) -> Members {
    let order =
        |a: &(f64, Bytes), b: &(f64, Bytes)| -> Ordering { compare((a.0, &a.1), (b.0, &b.1)) };
    members.sort_unstable_by(order);
    members
}

fn combine_and_reply(
    reader: &Reader<'_>,
    args: &Args<'_>,
    operation: SetOperation,
    command: &str,
) -> Result<Reply, Reply> {
    let mut request = CombineArgs::parse(reader, args.from(0), (operation, Use::Show), command)?;
    let members = in_order(request.members(operation)).into_iter();
    Ok(if request.with_scores {
        Reply::Pairs(
            members.map(|(score, name)| (Reply::Bulk(name), Reply::Double(score))).collect(),
        )
    } else {
        Reply::Array(members.map(|(_, name)| Reply::Bulk(name)).collect())
    })
}

fn combine_and_store(
    writer: &mut Writer<'_>,
    args: &Args<'_>,
    operation: SetOperation,
    command: &str,
) -> Result<Reply, Reply> {
    let reader = writer.reader();
    let mut request = CombineArgs::parse(&reader, args.from(1), (operation, Use::Store), command)?;
    let zset = Zset::from_ordered(in_order(request.members(operation)));
    Ok(events::store(writer, EventClasses::ZSET, command, args.at(0), zset))
}

pub(super) fn zunion(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    combine_and_reply(reader, args, SetOperation::Union, "zunion")
}

pub(super) fn zinter(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    combine_and_reply(reader, args, SetOperation::Intersection, "zinter")
}

pub(super) fn zdiff(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    combine_and_reply(reader, args, SetOperation::Difference, "zdiff")
}

pub(super) fn zunionstore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    combine_and_store(writer, args, SetOperation::Union, "zunionstore")
}

pub(super) fn zinterstore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    combine_and_store(writer, args, SetOperation::Intersection, "zinterstore")
}

pub(super) fn zdiffstore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    combine_and_store(writer, args, SetOperation::Difference, "zdiffstore")
}

pub(super) fn zintercard(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let purpose = (SetOperation::Intersection, Use::Count);
    let mut request = CombineArgs::parse(reader, args.from(0), purpose, "zintercard")?;
    let limit = if request.limit == 0 { usize::MAX } else { request.limit };
    Ok(number::reply(request.intersection(usize::MAX).take(limit).count()))
}

pub(super) fn zintercard_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let purpose = (SetOperation::Intersection, Use::Count);
    let mut request = CombineArgs::parse(reader, args, purpose, "zintercard").ok()?;
    let limit = if request.limit == 0 { usize::MAX } else { request.limit };
    let found = |visited| request.intersection(visited).take(limit).count();
    work::of_limited_intersection(reader, args, limit, found)
}
