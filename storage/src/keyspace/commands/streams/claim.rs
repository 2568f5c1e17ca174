//! XCLAIM and XAUTOCLAIM: transfer pending entries to another consumer.

use super::common::{self, count_again, edit_group, entry_reply, is_replay, is_v4, no_group};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::parse_i64;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::entries::Entry;
use crate::keyspace::values::stream::group::{Delivery, Group};
use crate::keyspace::values::stream::history::History;
use crate::keyspace::values::stream::id::{self, Id};
use crate::keyspace::values::stream::search;

/// The default COUNT of XAUTOCLAIM, and the entries that it examines per claimed entry.
const COUNT: i64 = 100;
const ATTEMPTS_PER_ENTRY: i64 = 10;
/// The largest COUNT, as in Redis.
const COUNT_MAX: i64 = i64::MAX / 16;

/// Parses the minimum idle time. A negative one counts as zero.
fn min_idle(text: &[u8], command: &str) -> Result<i64, Reply> {
    let error = || Reply::error(format!("ERR Invalid min-idle-time argument for {command}"));
    Ok(parse_i64(text).ok_or_else(error)?.max(0))
}

/// Fails if the group does not exist.
fn check_group(writer: &Writer<'_>, key: &[u8], name: &[u8]) -> Result<(), Reply> {
    let stream = writer.kind::<Stream>(key)?;
    stream.and_then(|stream| stream.group(name)).map(drop).ok_or_else(|| no_group(key, name, ""))
}

#[derive(Debug, Default)]
struct ClaimOptions {
    is_forced: bool,
    is_just_id: bool,
    /// The delivery time to record.
    time: Option<i64>,
    /// The delivery count to record.
    count: Option<i64>,
    last_id: Id,
}

impl ClaimOptions {
    /// Parses the options that follow the IDs.
    fn parse(args: &[&[u8]], now: u64) -> Result<Self, Reply> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(option) = args.next() {
            let number = |text: &[u8]| {
                let name = String::from_utf8_lossy(option).to_ascii_uppercase();
                let error =
                    || Reply::error(format!("ERR Invalid {name} option argument for XCLAIM"));
                parse_i64(text).ok_or_else(error)
            };
            match (upper(option, &mut [0; 16]), args.as_slice()) {
                (b"FORCE", _) => options.is_forced = true,
                (b"JUSTID", _) => options.is_just_id = true,
                (name @ (b"IDLE" | b"TIME" | b"RETRYCOUNT" | b"LASTID"), [value, ..]) => {
                    match name {
                        b"IDLE" => options.time = Some((now as i64).wrapping_sub(number(value)?)),
                        b"TIME" => options.time = Some(number(value)?),
                        b"RETRYCOUNT" => options.count = Some(number(value)?),
                        _ => options.last_id = id::parse(value, 0)?,
                    }
                    args.next();
                }
                _ => {
                    return Err(Reply::error_quoting(
                        "ERR Unrecognized XCLAIM option '",
                        option,
                        "'",
                    ));
                }
            }
        }
        Ok(options)
    }

    /// Returns the delivery time to record. Only a replay, whose source has its own clock, may give
    /// one in the future.
    fn time(&self, now: u64, is_replay: bool) -> u64 {
        let time = self.time.and_then(|time| u64::try_from(time).ok());
        time.filter(|time| *time <= now || is_replay).unwrap_or(now)
    }

    /// Applies LASTID. Redis 7.0 propagates XREADGROUP as one XCLAIM per entry, with the entry's ID
    /// as LASTID and without the group's counter, so a replay counts the entry as read.
    fn advance(&self, group: &mut Group, ids: &[Id], replayed: Option<History>) {
        match replayed {
            _ if self.last_id <= group.last_id => {}
            Some(history) if ids == [self.last_id] => group.advance(self.last_id, &history),
            _ => group.last_id = self.last_id,
        }
    }
}

pub(super) fn xclaim(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name, consumer) = (args.at(0), args.at(1), args.at(2));
    check_group(writer, key, name)?;
    let min_idle = min_idle(args.at(3), "XCLAIM")?;
    let ids: Vec<Id> = args.from(4).iter().map_while(|text| id::parse(text, 0).ok()).collect();
    let (now, is_v4, is_replay) = (writer.now, is_v4(writer.database.cluster()), is_replay(writer));
    let options = ClaimOptions::parse(args.from(4 + ids.len()), now)?;
    let (time, level) = (options.time(now, is_replay), writer.database.cluster().level);
    edit_group(writer, key, name, |stream| {
        let (mut claimed, mut sharer) = (Vec::new(), Sharer::default());
        let replayed = is_replay.then(|| stream.history());
        let Some((mut group, entries)) = stream.group_mut(name) else {
            return Reply::Array(claimed);
        };
        options.advance(&mut group, &ids, replayed);
        if is_v4 {
            group.see_consumer(consumer, now);
        }
        for id in ids {
            let entry = entries.find(id);
            // A rewritten AOF also lists the pending IDs whose entry is deleted.
            if entry.is_none() && (group.acknowledge(id) || !is_replay) {
                continue;
            }
            let delivery = match group.delivery(id) {
                Some(delivery) if delivery.is_idle_for(min_idle, now) => delivery,
                // FORCE treats the entry as delivered once.
                None if options.is_forced => Delivery { id, consumer: 0, time: now, count: 1 },
                _ => continue,
            };
            let count = match options.count {
                Some(count @ 0..) => count,
                _ if options.is_just_id => delivery.count,
                _ => count_again(delivery.count, level),
            };
            let consumer = group.touch_consumer(consumer, now);
            group.deliver(Delivery { id, consumer, time, count });
            claimed.extend(entry.map(|entry| claim(&entry, options.is_just_id, &mut sharer)));
        }
        Reply::Array(claimed)
    })
}

/// Returns the stream of an XCLAIM that replies with whole entries, and the arguments with its IDs.
fn claimed<'a, 's, 'k>(
    reader: &Reader<'a>,
    args: &'s [&'k [u8]],
) -> Option<(&'a Stream, &'s [&'k [u8]])> {
    let rest = args.get(4..)?;
    let count = rest.iter().take_while(|text| id::parse(text, 0).is_ok()).count();
    let (ids, options) = rest.split_at(count);
    let is_just_id = ClaimOptions::parse(options, reader.now).ok()?.is_just_id;
    (!is_just_id).then_some((reader.kind::<Stream>(at(args, 0)).ok()??, ids))
}

/// Estimates the working memory of XCLAIM from a sample of its stream.
pub(super) fn typical_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (stream, ids) = claimed(reader, args)?;
    let first = id::parse(ids.first()?, 0).ok()?;
    Some(common::cost_from(stream, first, 1).saturating_mul(ids.len()))
}

/// Returns the working memory of XCLAIM if it claims every ID, or some figure above the budget. An
/// ID may be repeated. Below feature level 6 there is no limit.
pub(super) fn exact_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    if !reader.cluster.level.limits_working_memory() {
        return None;
    }
    let (stream, ids) = claimed(reader, args)?;
    let (budget, mut sum) = (reader.cluster.working_memory(), 0usize);
    for id in ids.iter().filter_map(|text| id::parse(text, 0).ok()) {
        let entry = stream.iter(stream.places(id, id)).next();
        sum = sum.saturating_add(entry.map_or(0, |entry| common::cost(&entry)));
        if sum > budget {
            break;
        }
    }
    Some(sum)
}

/// Returns the reply for a claimed entry.
fn claim(entry: &Entry<'_>, is_just_id: bool, sharer: &mut Sharer) -> Reply {
    if is_just_id { entry.id().reply() } else { entry_reply(entry, sharer) }
}

/// The arguments of XAUTOCLAIM.
#[derive(Debug)]
pub(super) struct Sweep {
    min_idle: i64,
    start: Id,
    count: i64,
    is_just_id: bool,
}

/// Returns the most entries that XAUTOCLAIM visits.
pub(super) fn sweep_work(args: &[&[u8]], elements: usize) -> usize {
    let attempts =
        Sweep::parse(args).map_or(0, |sweep| sweep.count.saturating_mul(ATTEMPTS_PER_ENTRY));
    usize::try_from(attempts).unwrap_or(0).min(elements)
}

/// Returns the most entries that XAUTOCLAIM replies with.
pub(super) fn sweep_count(args: &[&[u8]]) -> usize {
    Sweep::parse(args).map_or(0, |sweep| sweep.count.try_into().unwrap_or(usize::MAX))
}

impl Sweep {
    pub(super) fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let min_idle = min_idle(at(args, 3), "XAUTOCLAIM")?;
        let start = id::parse_start(at(args, 4))?;
        let mut sweep = Self { min_idle, start, count: COUNT, is_just_id: false };
        let mut options = from(args, 5).iter();
        while let Some(option) = options.next() {
            match (upper(option, &mut [0; 16]), options.as_slice()) {
                (b"COUNT", [count, ..]) => {
                    let count = parse_i64(count).filter(|count| (1..=COUNT_MAX).contains(count));
                    sweep.count = count.ok_or(Reply::error("ERR COUNT must be > 0"))?;
                    options.next();
                }
                (b"JUSTID", _) => sweep.is_just_id = true,
                _ => return Err(SYNTAX),
            }
        }
        Ok(sweep)
    }
}

pub(super) fn xautoclaim(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name, consumer) = (args.at(0), args.at(1), args.at(2));
    let sweep = Sweep::parse(args.from(0))?;
    check_group(writer, key, name)?;
    let (now, budget, mut spent) = (writer.now, writer.working_memory_left() / 2, 0);
    let (is_v4, level) = (is_v4(writer.database.cluster()), writer.database.cluster().level);
    edit_group(writer, key, name, |stream| {
        let (mut claimed, mut deleted, mut sharer) = (Vec::new(), Vec::new(), Sharer::default());
        let Some((mut group, entries)) = stream.group_mut(name) else {
            return Reply::Array(claimed);
        };
        if is_v4 {
            group.see_consumer(consumer, now);
        }
        let mut place = search::place(group.pending(), sweep.start).unwrap_or_else(|place| place);
        let (mut attempts, mut left) = (sweep.count * ATTEMPTS_PER_ENTRY, sweep.count);
        while attempts > 0 && left > 0 && spent <= budget {
            let Some(delivery) = group.delivery_at(place) else { break };
            attempts -= 1;
            let Some(entry) = entries.find(delivery.id) else {
                group.acknowledge(delivery.id);
                deleted.push(delivery.id.reply());
                spent += 2 * PART;
                left -= 1;
                continue;
            };
            place += 1;
            if !delivery.is_idle_for(sweep.min_idle, now) {
                continue;
            }
            let count =
                if sweep.is_just_id { delivery.count } else { count_again(delivery.count, level) };
            let consumer = group.touch_consumer(consumer, now);
            group.deliver(Delivery { consumer, time: now, count, ..delivery });
            claimed.push(claim(&entry, sweep.is_just_id, &mut sharer));
            spent += common::cost(&entry);
            left -= 1;
        }
        let next = group.delivery_at(place).map_or(Id::MIN, |delivery| delivery.id);
        Reply::Array(vec![next.reply(), Reply::Array(claimed), Reply::Array(deleted)])
    })
}

/// Estimates the working memory of XAUTOCLAIM if nothing but COUNT limits it.
pub(super) fn sweep_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (sweep, stream) = (Sweep::parse(args).ok()?, reader.kind::<Stream>(at(args, 0)).ok()??);
    let pending = stream.group(at(args, 1))?.pending().len();
    Some(common::cost_from(stream, sweep.start, pending.min(sweep.count.try_into().ok()?)))
}
