//! Sorted set range queries: ZRANGE, its older variants, and ZRANGESTORE.

use std::ops::Range as Places;

use super::range::{By, Range};
use crate::keyspace::commands::elements::{Elements, Pair};
use crate::keyspace::commands::events;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::work::{BYTES_PER_ELEMENT, of_copies};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::zset::{Member, Zset};

/// The options that a command's name implies. The arguments may set the others.
#[derive(Clone, Copy)]
pub(super) struct RangeForm {
    by: Option<By>,
    is_back: Option<bool>,
    /// Whether the result is stored, and so always has scores.
    is_store: bool,
}

pub(super) const ZRANGE: RangeForm = RangeForm { by: None, is_back: None, is_store: false };
pub(super) const REV_BY_RANK: RangeForm = RangeForm::settled(By::Rank, true);
pub(super) const BY_SCORE: RangeForm = RangeForm::settled(By::Score, false);
pub(super) const REV_BY_SCORE: RangeForm = RangeForm::settled(By::Score, true);
pub(super) const BY_LEX: RangeForm = RangeForm::settled(By::Name, false);
pub(super) const REV_BY_LEX: RangeForm = RangeForm::settled(By::Name, true);

impl RangeForm {
    const fn settled(by: By, is_back: bool) -> Self {
        Self { by: Some(by), is_back: Some(is_back), is_store: false }
    }
}

struct RangeQuery<'a> {
    range: Range<'a>,
    is_back: bool,
    offset: i64,
    limit: i64,
    with_scores: bool,
}

impl<'a> RangeQuery<'a> {
    /// Reads the arguments from the key on.
    fn parse(args: &[&'a [u8]], mut form: RangeForm) -> Result<Self, Reply> {
        let (mut offset, mut limit, mut with_scores) = (0, -1, false);
        let mut options = from(args, 3).iter();
        while let Some(option) = options.next() {
            match upper(option, &mut [0; 16]) {
                b"WITHSCORES" if !form.is_store => with_scores = true,
                b"LIMIT" if options.len() >= 2 => {
                    let mut next = || integer(options.next().copied().unwrap_or_default());
                    (offset, limit) = (next()?, next()?);
                }
                // An option that is already set, by the command name or an argument, is a syntax
                // error.
                b"REV" if form.is_back.is_none() => form.is_back = Some(true),
                b"BYLEX" if form.by.is_none() => form.by = Some(By::Name),
                b"BYSCORE" if form.by.is_none() => form.by = Some(By::Score),
                _ => return Err(SYNTAX),
            }
        }
        let (by, is_back) = (form.by.unwrap_or(By::Rank), form.is_back.unwrap_or(false));
        if limit != -1 && by == By::Rank {
            return Err(Reply::error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ));
        }
        if with_scores && by == By::Name {
            return Err(Reply::error(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        if by == By::Rank {
            // A range by rank accepts `LIMIT n -1`, and ignores it.
            offset = 0;
        }
        let (mut min, mut max) = (at(args, 1), at(args, 2));
        if is_back && by != By::Rank {
            (min, max) = (max, min);
        }
        let range = Range::parse(by, min, max)?;
        Ok(Self { range, is_back, offset, limit, with_scores })
    }

    /// Returns the working memory of a reply with this many members.
    fn cost(&self, members: usize) -> usize {
        members * PART * (1 + usize::from(self.with_scores))
    }

    /// Returns the ranks of the members in range, after applying LIMIT.
    fn places(&self, zset: &Zset) -> Places<usize> {
        let Places { start, end } = self.range.places(zset, self.is_back);
        // A negative offset skips everything, and a negative count means no limit.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(end - start);
        let left = end - start - skipped;
        let shown = usize::try_from(self.limit).unwrap_or(usize::MAX).min(left);
        if self.is_back {
            end - skipped - shown..end - skipped
        } else {
            start + skipped..start + skipped + shown
        }
    }
}

/// Estimates the working memory of a range command.
pub(super) fn cost(reader: &Reader<'_>, args: &[&[u8]], form: RangeForm) -> Option<usize> {
    // For a small set, a bound is good enough and saves the search.
    const FEW: usize = 128;
    let zset = reader.kind::<Zset>(at(args, 0)).ok()??;
    if zset.len() <= FEW {
        return Some(zset.len() * 2 * PART);
    }
    let request = RangeQuery::parse(args, form).ok()?;
    Some(request.cost(request.places(zset).len()))
}

/// Counts the members in range. In a set of long members, each counts several times.
pub(super) fn work(reader: &Reader<'_>, args: &[&[u8]], form: RangeForm) -> Option<usize> {
    let zset = reader.kind::<Zset>(at(args, 0)).ok()??;
    let weight = zset.footprint().checked_div(zset.len())? / BYTES_PER_ELEMENT;
    Some(RangeQuery::parse(args, form).ok()?.places(zset).len() * weight.max(1))
}

pub(super) fn show(reader: &Reader<'_>, args: &Args<'_>, form: RangeForm) -> Result<Reply, Reply> {
    let request = RangeQuery::parse(args.from(0), form)?;
    let Some(zset) = reader.kind::<Zset>(args.at(0))? else { return Ok(Reply::Array(Vec::new())) };
    let places = request.places(zset);
    reader.check_read(request.cost(places.len()))?;
    Ok(if request.is_back {
        reply(reader, zset.iter_back(places), request.with_scores)
    } else {
        reply(reader, zset.iter(places), request.with_scores)
    })
}

/// Returns members, in pairs with their scores if those are wanted.
pub(super) fn reply<'a>(
    reader: &Reader<'_>,
    members: impl Iterator<Item = Member<'a>>,
    with_scores: bool,
) -> Reply {
    if with_scores {
        let pairs = members.map(|member| Pair((member.name_piece(), member.score())));
        Elements::of(reader, pairs).finish(Reply::Pairs)
    } else {
        Elements::of(reader, members.map(|member| member.name_piece())).finish(Reply::Array)
    }
}

/// Returns a member and its score as replies.
pub(super) fn pair(member: &Member<'_>, sharer: &mut Sharer) -> (Reply, Reply) {
    (Reply::Bulk(member.share_name(sharer)), Reply::Double(member.score()))
}

/// Reads the arguments of ZRANGESTORE.
fn to_be_stored<'a>(args: &[&'a [u8]]) -> Result<RangeQuery<'a>, Reply> {
    RangeQuery::parse(from(args, 1), RangeForm { is_store: true, ..ZRANGE })
}

/// Validates the arguments of ZRANGESTORE.
pub(super) fn check_zrangestore(args: &[&[u8]]) -> Result<(), Reply> {
    to_be_stored(args).map(drop)
}

pub(super) fn zrangestore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let request = to_be_stored(args.from(0))?;
    let mut found = Zset::default();
    if let Some(zset) = writer.kind::<Zset>(args.at(1))? {
        let places = request.places(zset);
        // Insert in reply order, which decides whether a score of -0 keeps its sign.
        found = if request.is_back {
            Zset::from_distinct(zset.iter_back(places))
        } else {
            Zset::from_distinct(zset.iter(places))
        };
    }
    Ok(events::store(writer, EventClasses::ZSET, "zrangestore", args.at(0), found))
}

/// Counts the members in a range.
pub(super) fn count(reader: &Reader<'_>, args: &Args<'_>, by: By) -> Result<Reply, Reply> {
    let range = Range::parse(by, args.at(1), args.at(2))?;
    let zset = reader.kind::<Zset>(args.at(0))?;
    Ok(number::reply(zset.map_or(0, |zset| range.places(zset, false).len())))
}

/// Counts the members that ZRANGESTORE copies.
pub(super) fn store_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let zset = reader.kind::<Zset>(at(args, 1)).ok()??;
    let places = to_be_stored(args).ok()?.places(zset);
    of_copies(places.len(), || zset.iter(places).map(|member| member.name().len()).sum())
}

/// Estimates the working memory of ZRANGESTORE.
pub(super) fn store_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let zset = reader.kind::<Zset>(at(args, 1)).ok()??;
    reader.sorting(at(args, 1), to_be_stored(args).ok()?.places(zset).len())
}
