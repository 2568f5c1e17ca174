//! Sorted set pops: ZPOPMIN, ZPOPMAX, ZMPOP, and one attempt of their blocking variants.

use super::query::pair;
use crate::keyspace::commands::events;
use crate::keyspace::commands::timeout::check_timeout;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{count_option, pop_count};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::keys::counted;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::zset::Zset;

/// An end of a sorted set.
#[derive(Clone, Copy, Debug)]
enum PopEnd {
    Min,
    Max,
}

pub(super) fn zpopmin(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop_some(writer, args, PopEnd::Min)
}

pub(super) fn zpopmax(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop_some(writer, args, PopEnd::Max)
}

pub(super) fn bzpopmin(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop_one_of(writer, args, PopEnd::Min)
}

pub(super) fn bzpopmax(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    pop_one_of(writer, args, PopEnd::Max)
}

/// Removes members from an end, and returns them with their scores.
fn pop(
    writer: &mut Writer<'_>,
    key: &[u8],
    end: PopEnd,
    count: usize,
) -> Result<Vec<(Reply, Reply)>, Reply> {
    if writer.kind::<Zset>(key)?.is_none() {
        return Ok(Vec::new());
    }
    let popped = writer.edit(key, |zset: &mut Zset| {
        let (len, mut sharer) = (zset.len(), Sharer::default());
        let count = count.min(len);
        let (places, popped): (_, Vec<_>) = match end {
            PopEnd::Min => {
                let members = zset.iter(0..count);
                (0..count, members.map(|member| pair(&member, &mut sharer)).collect())
            }
            PopEnd::Max => {
                let members = zset.iter_back(len - count..len);
                (len - count..len, members.map(|member| pair(&member, &mut sharer)).collect())
            }
        };
        zset.remove_range(places);
        (popped, count > 0)
    })?;
    if !popped.is_empty() {
        let event = match end {
            PopEnd::Min => "zpopmin",
            PopEnd::Max => "zpopmax",
        };
        events::notify_removal(writer, EventClasses::ZSET, event, key);
    }
    Ok(popped)
}

fn pop_some(writer: &mut Writer<'_>, args: &Args<'_>, end: PopEnd) -> Result<Reply, Reply> {
    let count = pop_count(args.from(0))?;
    let popped = pop(writer, args.at(0), end, count.unwrap_or(1))?;
    // RESP3 nests the pairs only if a count was given.
    Ok(match count {
        Some(_) => Reply::Pairs(popped),
        None => Reply::Array(popped.into_iter().flat_map(<[Reply; 2]>::from).collect()),
    })
}

/// Validates the arguments of BZPOPMIN and BZPOPMAX.
pub(super) fn check_bzpop(args: &[&[u8]], level: FeatureLevel) -> Result<(), Reply> {
    check_timeout(args.last().copied().unwrap_or_default(), level)
}

fn pop_one_of(writer: &mut Writer<'_>, args: &Args<'_>, end: PopEnd) -> Result<Reply, Reply> {
    check_bzpop(args.from(0), writer.database.cluster().level)?;
    let keys = args.from(0).split_last().map_or(&[][..], |(_, keys)| keys);
    let Some((key, popped)) = pop_first(writer, keys, end, 1)? else {
        return Ok(Reply::NullArray);
    };
    let members = popped.into_iter().flat_map(<[Reply; 2]>::from);
    Ok(Reply::Array(std::iter::once(Reply::bulk(key)).chain(members).collect()))
}

/// A key and its popped members.
type Popped<'a> = (&'a [u8], Vec<(Reply, Reply)>);

/// Pops members from the first key that exists.
fn pop_first<'a>(
    writer: &mut Writer<'_>,
    keys: &[&'a [u8]],
    end: PopEnd,
    count: usize,
) -> Result<Option<Popped<'a>>, Reply> {
    for key in keys {
        let popped = pop(writer, key, end, count)?;
        if !popped.is_empty() {
            return Ok(Some((key, popped)));
        }
    }
    Ok(None)
}

/// The arguments of ZMPOP.
pub(super) struct Many<'s, 'a> {
    keys: &'s [&'a [u8]],
    end: PopEnd,
    count: usize,
}

impl<'s, 'a> Many<'s, 'a> {
    pub(super) fn parse(args: &'s [&'a [u8]]) -> Result<Self, Reply> {
        let (keys, rest) = counted(args)?;
        let end = match upper(at(rest, 0), &mut [0; 16]) {
            b"MIN" => PopEnd::Min,
            b"MAX" => PopEnd::Max,
            _ => return Err(SYNTAX),
        };
        Ok(Self { keys, end, count: count_option(from(rest, 1))? })
    }

    /// Parses BZMPOP: a timeout, which is validated last, and then the arguments of ZMPOP.
    pub(super) fn parse_blocking(args: &'s [&'a [u8]], level: FeatureLevel) -> Result<Self, Reply> {
        let many = Self::parse(from(args, 1))?;
        check_timeout(at(args, 0), level)?;
        Ok(many)
    }

    fn pop(&self, writer: &mut Writer<'_>) -> Result<Reply, Reply> {
        let Some((key, popped)) = pop_first(writer, self.keys, self.end, self.count)? else {
            return Ok(Reply::NullArray);
        };
        let members = popped.into_iter().map(|(name, score)| Reply::Array(vec![name, score]));
        Ok(Reply::Array(vec![Reply::bulk(key), Reply::Array(members.collect())]))
    }
}

pub(super) fn zmpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Many::parse(args.from(0))?.pop(writer)
}

pub(super) fn bzmpop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Many::parse_blocking(args.from(0), writer.database.cluster().level)?.pop(writer)
}
