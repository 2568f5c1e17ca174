//! List commands that search by value: LPOS, LINSERT and LREM.

use crate::keyspace::commands::events;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, integer, natural};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, upper};
use crate::keyspace::spec::work::BYTES_PER_ELEMENT;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::list::{End, List};

/// The most elements that a cost estimate compares. A longer search counts as the whole list.
const PROBED_MAX: usize = 1024;

/// The matches that a command looks for, in terms of the options of LPOS.
struct Search {
    /// The end at which the search starts.
    end: End,
    /// The number of matches to skip.
    skipped: usize,
    /// The number of matches to return; zero for all.
    count: Option<usize>,
    /// The most elements to compare.
    length: usize,
}

impl Search {
    const FIRST_MATCH: Self = Self { end: End::Left, skipped: 0, count: None, length: usize::MAX };

    /// Parses the count of LREM. A negative one searches from the tail, and zero finds all matches.
    fn parse_count(text: &[u8], level: FeatureLevel) -> Result<Self, Reply> {
        let count = signed_count(text, level)?;
        let end = if count < 0 { End::Right } else { End::Left };
        let count = Some(usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX));
        Ok(Self { end, count, ..Self::FIRST_MATCH })
    }

    /// Parses the options of LPOS.
    fn parse(args: &[&[u8]], level: FeatureLevel) -> Result<Self, Reply> {
        let mut search = Self::FIRST_MATCH;
        let mut options = args.iter();
        while let Some(option) = options.next() {
            let value = options.next().ok_or(SYNTAX)?;
            match upper(option, &mut [0; 16]) {
                b"RANK" => (search.end, search.skipped) = rank(signed_count(value, level)?)?,
                b"COUNT" => {
                    search.count = Some(natural(value, 0, "ERR COUNT can't be negative")?);
                }
                b"MAXLEN" => {
                    search.length = match natural(value, 0, "ERR MAXLEN can't be negative")? {
                        0 => usize::MAX,
                        length => length,
                    };
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(search)
    }

    /// Returns the positions of the requested matches.
    fn find(&self, list: &List, element: &[u8]) -> impl Iterator<Item = usize> {
        let (end, last) = (self.end, list.len().saturating_sub(1));
        let walk = list.iter_from_end(end).enumerate().take(self.length);
        let matches = walk.filter(move |(_, piece)| piece.as_bytes() == element);
        let places = matches.map(move |(steps, _)| match end {
            End::Left => steps,
            End::Right => last - steps,
        });
        places.skip(self.skipped).take(self.matches_max())
    }

    fn matches_max(&self) -> usize {
        match self.count {
            None => 1,
            Some(0) => usize::MAX,
            Some(count) => count,
        }
    }

    /// Returns the work of the search, if it is sure to end within [`PROBED_MAX`] elements.
    fn probe(&self, reader: &Reader<'_>, key: &[u8], element: &[u8]) -> Option<usize> {
        let list = reader.kind::<List>(key).ok()??;
        let weight = 1 + element.len() / BYTES_PER_ELEMENT;
        let length = PROBED_MAX.div_ceil(weight);
        if self.length <= length {
            return Some(self.length * weight);
        }
        let last_match = self.matches_max().checked_add(self.skipped).filter(|n| *n <= length)? - 1;
        let short = Self { skipped: last_match, count: None, length, ..*self };
        let place = short.find(list, element).next()?;
        Some(weight * if self.end == End::Left { place + 1 } else { list.len() - place })
    }
}

/// Converts RANK to the starting end and the number of matches to skip.
fn rank(rank: i64) -> Result<(End, usize), Reply> {
    let text = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
        ... or use negative to start from the end of the list";
    if rank == 0 {
        return Err(Reply::error(text));
    }
    // `i64::MIN` cannot be negated. As in Redis 7.0, nothing is skipped then.
    let skipped = rank.checked_abs().map_or(0, |rank| rank - 1);
    let end = if rank > 0 { End::Left } else { End::Right };
    Ok((end, usize::try_from(skipped).unwrap_or(usize::MAX)))
}

pub(super) fn lpos(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let search = Search::parse(args.from(2), reader.cluster.level)?;
    let list = reader.kind::<List>(args.at(0))?;
    let places = || list.into_iter().flat_map(|list| search.find(list, args.at(1)));
    Ok(match search.count {
        Some(_) => Reply::Array(reader.collect(places, |_| PART, number::reply)?),
        None => places().next().map_or(Reply::Null, number::reply),
    })
}

/// Returns the most working memory that LPOS needs.
pub(super) fn lpos_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let search = Search::parse(args.get(2..)?, reader.cluster.level).ok()?;
    let count = Some(search.count?).filter(|count| *count > 0).unwrap_or(usize::MAX);
    Some(count.min(search.length).min(reader.elements(args.first()?)?) * PART)
}

pub(super) fn lpos_length(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let search = Search::parse(args.get(2..)?, reader.cluster.level).ok()?;
    search.probe(reader, at(args, 0), at(args, 1))
}

pub(super) fn linsert_length(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Search::FIRST_MATCH.probe(reader, at(args, 0), at(args, 2))
}

pub(super) fn lrem_length(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let search = Search::parse_count(at(args, 1), reader.cluster.level).ok()?;
    search.probe(reader, at(args, 0), at(args, 2))
}

pub(super) fn linsert(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, pivot, element) = (args.at(0), args.at(2), args.at(3));
    let is_behind = is_behind(args.from(0))?;
    let Some(list) = writer.kind::<List>(key)? else { return Ok(Reply::Integer(0)) };
    let Some(place) = list.position(pivot) else { return Ok(Reply::Integer(-1)) };
    let length = writer.edit(key, |list: &mut List| {
        list.insert(place + usize::from(is_behind), element);
        (list.len(), true)
    })?;
    writer.notify(EventClasses::LIST, "linsert", key);
    Ok(number::reply(length))
}

/// Returns whether LINSERT inserts after the pivot.
pub(super) fn is_behind(args: &[&[u8]]) -> Result<bool, Reply> {
    match upper(at(args, 1), &mut [0; 16]) {
        b"BEFORE" => Ok(false),
        b"AFTER" => Ok(true),
        _ => Err(SYNTAX),
    }
}

pub(super) fn lrem(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let search = Search::parse_count(args.at(1), writer.database.cluster().level)?;
    if writer.kind::<List>(args.at(0))?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let removed = writer.edit(args.at(0), |list: &mut List| {
        let removed = list.remove_equal(args.at(2), search.end, search.matches_max());
        (removed, removed > 0)
    })?;
    if removed > 0 {
        events::notify_removal(writer, EventClasses::LIST, "lrem", args.at(0));
    }
    Ok(number::reply(removed))
}

/// Parses a count whose sign is a direction. From level 4 on, its magnitude must fit an `i64`.
pub(super) fn signed_count(text: &[u8], level: FeatureLevel) -> Result<i64, Reply> {
    match integer(text)? {
        i64::MIN if level.follows_redis_8_4() => Err(Reply::error(format!(
            "ERR value is out of range, value must between -{0} and {0}",
            i64::MAX
        ))),
        count => Ok(count),
    }
}
