//! XREAD, and the arguments that it shares with XREADGROUP.
//!
//! Each handler makes one attempt, and replies with a null array if there are no entries. A blocked
//! client ([`block_ms`]) retries when a stream changes, with `$` fixed to an ID ([`pinned`]).

use super::common::{check_entries, cost_from, is_v4, work_of};
use crate::keyspace::commands::elements::Elements;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::number::{self, integer, parse_i64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, upper};
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::id::{self, Id};

/// The arguments of XREAD or XREADGROUP.
pub(super) struct ReadArgs<'s, 'a> {
    block_ms: Option<u64>,
    /// The most entries to return from each stream.
    pub(super) count: usize,
    /// NOACK: delivered entries do not become pending.
    pub(super) is_acknowledged: bool,
    /// CLAIM: pending entries that are idle for this long are delivered too.
    pub(super) min_idle_ms: Option<u64>,
    /// The names of the group and of the consumer.
    pub(super) group: Option<[&'a [u8]; 2]>,
    keys: &'s [&'a [u8]],
    /// For each key, the ID after which to read.
    ids: &'s [&'a [u8]],
}

impl<'s, 'a> ReadArgs<'s, 'a> {
    /// Reads the arguments of XREADGROUP, or of XREAD, which has fewer options.
    pub(super) fn parse(args: &'s [&'a [u8]], in_group: bool, is_v4: bool) -> Result<Self, Reply> {
        let mut call = Self {
            block_ms: None,
            count: usize::MAX,
            is_acknowledged: false,
            min_idle_ms: None,
            group: None,
            keys: &[],
            ids: &[],
        };
        let mut words = args.iter();
        while call.keys.is_empty() {
            let (option, rest) = (words.next().ok_or(SYNTAX)?, words.as_slice());
            let mut value = || words.next().copied().ok_or(SYNTAX);
            match (upper(option, &mut [0; 16]), rest) {
                (b"BLOCK", _) => call.block_ms = Some(timeout(value()?)?),
                (b"COUNT", _) => {
                    let count = usize::try_from(integer(value()?)?).ok().filter(|count| *count > 0);
                    call.count = count.unwrap_or(usize::MAX);
                }
                (b"STREAMS", streams @ [_, ..]) => {
                    if !streams.len().is_multiple_of(2) {
                        return Err(unbalanced(in_group, is_v4));
                    }
                    (call.keys, call.ids) = streams.split_at(streams.len() / 2);
                }
                (b"GROUP", [_, _, ..]) if !in_group => return Err(only_in_group("GROUP")),
                (b"GROUP", _) => call.group = Some([value()?, value()?]),
                (b"CLAIM", [_, ..]) if is_v4 && !in_group => return Err(only_in_group("CLAIM")),
                (b"CLAIM", _) if is_v4 => call.min_idle_ms = Some(min_idle(value()?)?),
                (b"NOACK", _) if !in_group => return Err(only_in_group("NOACK")),
                (b"NOACK", _) => call.is_acknowledged = true,
                _ => return Err(SYNTAX),
            }
        }
        if in_group && call.group.is_none() {
            return Err(Reply::error("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(call)
    }

    /// Returns each key with the text of its ID.
    pub(super) fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.keys.iter().copied().zip(self.ids.iter().copied())
    }

    /// Refuses a timeout whose deadline overflows.
    pub(super) fn check_timeout(&self, reader: &Reader<'_>) -> Result<(), Reply> {
        let deadline = self.block_ms.unwrap_or(0).saturating_add(reader.now);
        if i64::try_from(deadline).is_err() && is_v4(reader.cluster) {
            return Err(Reply::error("ERR timeout is out of range"));
        }
        Ok(())
    }
}

/// Returns the most entries that XREAD or XREADGROUP replies with.
pub(super) fn read_work(args: &[&[u8]], elements: usize) -> usize {
    read_either(args).map_or(0, |call| call.count.saturating_mul(call.keys.len()).min(elements))
}

/// Returns the most entries that XRANGE or XREVRANGE replies with.
pub(super) fn range_work(args: &[&[u8]], elements: usize) -> usize {
    args.get(4).map_or(elements, |count| number::count(Some(count)).min(elements))
}

fn timeout(text: &[u8]) -> Result<u64, Reply> {
    let error = Reply::error("ERR timeout is not an integer or out of range");
    let milliseconds = parse_i64(text).ok_or(error)?;
    u64::try_from(milliseconds).map_err(|_| Reply::error("ERR timeout is negative"))
}

fn min_idle(text: &[u8]) -> Result<u64, Reply> {
    let error = Reply::error("ERR min-idle-time is not an integer or out of range");
    u64::try_from(parse_i64(text).ok_or(error)?)
        .map_err(|_| Reply::error("ERR min-idle-time must be a positive integer"))
}

fn unbalanced(in_group: bool, is_v4: bool) -> Reply {
    let (command, ids) = match (is_v4, in_group) {
        (false, _) => ("XREAD", "an ID or '$'"),
        (true, false) => ("'xread'", "an ID, '+', or '$'"),
        (true, true) => ("'xreadgroup'", "an ID or '>'"),
    };
    Reply::error(format!(
        "ERR Unbalanced {command} list of streams: for each stream key {ids} must be specified."
    ))
}

fn only_in_group(option: &str) -> Reply {
    Reply::error(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    ))
}

/// Returns the BLOCK timeout of XREAD or XREADGROUP in milliseconds, if any. Zero means no timeout.
pub(crate) fn block_ms(args: &[&[u8]]) -> Option<u64> {
    read_either(args)?.block_ms
}

/// Returns the minimum idle time of a call with CLAIM.
pub(crate) fn min_idle_ms(args: &[&[u8]]) -> Option<u64> {
    read_either(args)?.min_idle_ms
}

/// Returns the consumer group of a call, if it has one.
pub(crate) fn group<'a>(args: &[&'a [u8]]) -> Option<&'a [u8]> {
    read_either(args)?.group.map(|[group, _]| group)
}

/// Returns whether a call asks only for entries that its group has not delivered yet.
pub(crate) fn reads_only_undelivered(args: &[&[u8]]) -> bool {
    read_either(args).is_some_and(|call| call.ids.iter().all(|id| *id == b">"))
}

/// Returns the streams that a call reads.
pub(crate) fn keys<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    read_either(args).map_or_else(Vec::new, |call| call.keys.to_vec())
}

/// Returns the positions and flags of the keys of XREAD or XREADGROUP. A malformed call has none.
pub(super) fn key_positions(args: &[&[u8]]) -> Vec<(usize, &'static str)> {
    let count = read_either(args).map_or(0, |call| call.keys.len());
    (args.len() - 2 * count..args.len() - count).map(|position| (position, "RO access")).collect()
}

/// Returns the arguments of XREAD with each `$` replaced by its stream's last ID, so that the call
/// can be retried.
pub(crate) fn pinned(reader: &Reader<'_>, args: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut pinned: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
    let Some(call) = read_either(args).filter(|call| call.group.is_none()) else { return pinned };
    let ids_at = args.len() - call.ids.len();
    for (arg, (key, id)) in pinned[ids_at..].iter_mut().zip(call.streams()) {
        // The call itself reports a wrong type.
        if let (b"$", Ok(stream)) = (id, reader.kind::<Stream>(key)) {
            *arg = stream.map_or(Id::MIN, |stream| stream.last_id).text().into_bytes();
        }
    }
    pinned
}

/// Parses a call of XREAD or XREADGROUP. Returns `None` if it is invalid.
fn read_either<'s, 'a>(args: &'s [&'a [u8]]) -> Option<ReadArgs<'s, 'a>> {
    ReadArgs::parse(args, false, true).or_else(|_| ReadArgs::parse(args, true, true)).ok()
}

/// A stream that XREAD reads: its key, and the first ID to return.
type Source<'k, 'a> = (&'k [u8], &'a Stream, Id);

fn sources<'k, 'a>(
    reader: &Reader<'a>,
    call: &ReadArgs<'_, 'k>,
) -> Result<Vec<Source<'k, 'a>>, Reply> {
    let mut wanted = Vec::new();
    for (key, id) in call.streams() {
        let stream = reader.kind::<Stream>(key)?;
        let start = match id {
            b"$" => stream.and_then(|stream| stream.last_id.next()),
            b"+" if is_v4(reader.cluster) => stream.and_then(Stream::top_id),
            b">" => {
                return Err(Reply::error(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            text => id::parse(text, 0)?.next(),
        };
        wanted.extend(stream.zip(start).map(|(stream, start)| (key, stream, start)));
    }
    Ok(wanted)
}

fn cost_of(sources: &[Source<'_, '_>], count: usize) -> usize {
    let costs = sources.iter().map(|(_, stream, start)| cost_from(stream, *start, count));
    costs.fold(0, usize::saturating_add)
}

/// Counts the entries after the IDs of XREAD.
pub(super) fn unread_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let call = ReadArgs::parse(args, false, is_v4(reader.cluster)).ok()?;
    let work =
        |(_, stream, start): Source<'_, '_>| work_of(stream, stream.places(start, Id::MAX).len());
    Some(sources(reader, &call).ok()?.into_iter().map(work).sum())
}

/// Estimates the working memory of XREAD.
pub(super) fn cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let call = ReadArgs::parse(args, false, is_v4(reader.cluster)).ok()?;
    Some(cost_of(&sources(reader, &call).ok()?, call.count))
}

pub(super) fn xread(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let call = ReadArgs::parse(args.from(0), false, is_v4(reader.cluster))?;
    call.check_timeout(reader)?;
    let wanted = sources(reader, &call)?;
    reader.check_read(cost_of(&wanted, call.count))?;
    let ranges = wanted.iter().map(|(_, stream, start)| {
        let places = stream.places(*start, Id::MAX);
        (*stream, places.start..places.start + call.count.min(places.len()))
    });
    check_entries(reader, ranges)?;
    let mut found = Vec::new();
    for (key, stream, start) in wanted {
        let places = stream.places(start, Id::MAX);
        if !places.is_empty() {
            // `Elements` may copy a few KiB beyond the estimate, so only one stream is encoded.
            let protocol = reader.protocol.filter(|_| found.is_empty());
            let entries =
                Elements::of(&Reader { protocol, ..*reader }, stream.iter(places).take(call.count));
            found.push((Reply::bulk(key), entries.finish(Reply::Array)));
        }
    }
    Ok(if found.is_empty() { Reply::NullArray } else { Reply::ByKey(found) })
}
