//! Stream commands: all specs, XLEN, XRANGE, XREVRANGE and XSETID.
//!
//! As in Redis, only adding or removing entries counts as modifying the key. Consumer group
//! metadata does not, so an XACK never aborts a transaction that watches the stream.

mod add;
mod claim;
mod common;
mod delete;
pub(crate) mod deliver;
mod groups;
mod info;
mod pending;
mod producers;
pub(crate) mod read;
mod release;

use crate::keyspace::commands::elements::Elements;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{NO_SUCH_KEY, Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from};
use crate::keyspace::spec::command::{ANY, BlocksOn, Spec};
use crate::keyspace::spec::demand::Demand;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::keys::{Begin, Find, KeySpec};
use crate::keyspace::spec::memory::{Growth, QueueRole};
use crate::keyspace::spec::work::WHOLE;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::id::{self, Id};
use add::{Syntax, xadd, xtrim};
use claim::{xautoclaim, xclaim};
use common::{edit_metadata, is_replay, is_v4};
use delete::{xackdel, xdel, xdelex};
use deliver::xreadgroup;
use groups::xgroup;
use info::xinfo;
use pending::{xack, xpending};
use read::xread;

pub(super) const SPECS: &[Spec] = &Family::new("stream", &[F::CAT_STREAM]).of([
    Spec::write_key(304, "xack", -4, xack)
        .on_queue(QueueRole::Consumes)
        .with(&[F::FAST])
        .reports_misses_if(ANY)
        .since("5.0.0")
        .dry_run_if(ANY),
    Spec::write_key(329, "xackdel", -6, xackdel)
        .on_queue(QueueRole::Consumes)
        .with(&[F::FAST])
        .key_flags(&["RW update delete"])
        .reports_misses_if(ANY)
        .since("8.2.0")
        .gated(|_| FeatureLevel::V4),
    Spec::write_key(305, "xadd", -5, xadd)
        .with(&[F::DENYOOM, F::FAST])
        .key_notes("MAXLEN and MINID also remove existing entries")
        .work(add::trim_work)
        .appends_to_stream()
        // An explicit ID may be too low.
        .always_adds_if(|args| at(args, 1) == b"*")
        .since("5.0.0")
        .tips(&["nondeterministic_output"])
        .validated_by(|args| add::Added::parse(args, Syntax::LATEST).map(drop)),
    Spec::write_key(306, "xautoclaim", -6, xautoclaim)
        .on_queue(QueueRole::Consumes)
        .with(&[F::FAST])
        .grows(Growth::Bookkeeping)
        .key_flags(&["RW delete"])
        .work(claim::sweep_work)
        .delivers(claim::sweep_count)
        .delivery_scratch(claim::sweep_cost)
        .reports_misses_if(ANY)
        .since("6.2.0")
        .tips(&["nondeterministic_output"])
        .validated_by(|args| claim::Sweep::parse(args).map(drop)),
    Spec::write_key(331, "xcfgset", -2, producers::xcfgset)
        .with(&[F::FAST])
        .grows(Growth::Bookkeeping)
        .since("8.6.0")
        .gated(|_| FeatureLevel::V6),
    Spec::write_key(307, "xclaim", -6, xclaim)
        .on_queue(QueueRole::Consumes)
        .with(&[F::FAST])
        .grows(Growth::Bookkeeping)
        .delivers(|args| from(args, 4).len())
        .scratch(claim::exact_cost)
        .delivery_scratch(claim::typical_cost)
        .reports_misses_if(ANY)
        .since("5.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::write_key(308, "xdel", -3, xdel)
        .on_queue(QueueRole::Removes)
        .removes()
        .with(&[F::FAST])
        .since("5.0.0"),
    Spec::write_key(330, "xdelex", -5, xdelex)
        .on_queue(QueueRole::Removes)
        .with(&[F::FAST])
        .key_flags(&["RW delete"])
        .since("8.2.0")
        .gated(|_| FeatureLevel::V4),
    Spec::write(309, "xgroup", -2, xgroup)
        .flags_only(&[])
        .since("5.0.0")
        .contains(groups::XGROUP)
        .work(groups::work)
        // CREATE and SETID can make a whole stream new to a group.
        .moves_values()
        .validated_by(|args| groups::GroupOptions::parse(args).map(drop))
        .dry_run_if(ANY),
    Spec::write_key(332, "xidmprecord", 5, producers::xidmprecord)
        .with(&[F::DENYOOM, F::FAST])
        .since("8.6.2")
        .gated(|_| FeatureLevel::V6),
    Spec::read(316, "xinfo", -2, xinfo)
        .demand(Demand::Estimated(info::cost))
        .flags_only(&[])
        .since("5.0.0")
        .contains(info::XINFO)
        .work(WHOLE)
        .counted_by(info::work),
    Spec::read_key(321, "xlen", 2, xlen).with(&[F::FAST]).key_flags(&["RO"]).since("5.0.0"),
    Spec::write_key(333, "xnack", -7, release::xnack)
        .on_queue(QueueRole::Consumes)
        .with(&[F::FAST])
        .grows(Growth::Bookkeeping)
        .since("8.8.0")
        .gated(|_| FeatureLevel::V6),
    Spec::read_key(322, "xpending", -3, xpending)
        .demand(Demand::AtMost(pending::cost))
        .searches(pending::work)
        .since("5.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::read_key(323, "xrange", -4, xrange)
        .demand(Demand::Checked(|reader, args| range_cost(reader, args, false)))
        .work(read::range_work)
        .since("5.0.0"),
    Spec::read(324, "xread", -4, xread)
        .demand(Demand::Checked(read::cost))
        .more_keys(&[behind_streams(1)])
        .exact_keys(read::key_positions)
        .blocks_on(BlocksOn::Streams)
        .work(read::read_work)
        .counted_by(read::unread_work)
        .since("5.0.0"),
    Spec::write(325, "xreadgroup", -7, xreadgroup)
        .on_queue(QueueRole::Consumes)
        .grows(Growth::Bookkeeping)
        .key_flags(&["RO access"])
        .more_keys(&[behind_streams(4)])
        .exact_keys(read::key_positions)
        .blocks_on(BlocksOn::Streams)
        .work(read::read_work)
        .counted_by(deliver::deliverable_work)
        .delivers(|args| read::read_work(args, usize::MAX))
        .extra_work(deliver::claim_work)
        .delivery_scratch(deliver::group_cost)
        .since("5.0.0")
        .validated_by(|args| read::ReadArgs::parse(args, true, true).map(drop)),
    Spec::read_key(326, "xrevrange", -4, xrevrange)
        .demand(Demand::Checked(|reader, args| range_cost(reader, args, true)))
        .work(read::range_work)
        .since("5.0.0"),
    Spec::write_key(327, "xsetid", -3, xsetid)
        .with(&[F::DENYOOM, F::FAST])
        .since("5.0.0")
        .validated_by(|args| Reset::parse(args).map(drop)),
    Spec::write_key(328, "xtrim", -4, xtrim)
        .on_queue(QueueRole::Trims)
        .key_flags(&["RW delete"])
        .walks(add::xtrim_work)
        .since("5.0.0")
        .tips(&["nondeterministic_output"])
        .validated_by(|args| add::trim(args, Syntax::LATEST).map(drop)),
]);

/// The keys of XREAD and XREADGROUP: the first half of the arguments after STREAMS.
const fn behind_streams(from: i16) -> KeySpec {
    KeySpec {
        begin: Begin::Keyword("STREAMS", from),
        find: Find::Range { last: -1, limit: 2 },
        flags: "RO access",
        notes: "",
    }
}

fn xlen(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let stream = reader.kind::<Stream>(args.at(0))?;
    Ok(number::reply(stream.map_or(0, Stream::len)))
}

fn xrange(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    range(reader, args, false)
}

fn xrevrange(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    range(reader, args, true)
}

fn range(reader: &Reader<'_>, args: &Args<'_>, is_reverse: bool) -> Result<Reply, Reply> {
    let (start, end) = if is_reverse { (2, 1) } else { (1, 2) };
    let (start, end) = (id::parse_start(args.at(start))?, id::parse_end(args.at(end))?);
    let mut count = None;
    for pair in args.from(3).chunks(2) {
        match pair {
            [option, number] if option.eq_ignore_ascii_case(b"count") => {
                count = Some(integer(number)?.max(0));
            }
            _ => return Err(SYNTAX),
        }
    }
    let Some(stream) = reader.kind::<Stream>(args.at(0))? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let most = match count {
        None => usize::MAX,
        Some(0) => return Ok(Reply::NullArray),
        Some(count) => usize::try_from(count).unwrap_or(usize::MAX),
    };
    let places = stream.places(start, end);
    let count = most.min(places.len());
    reader.check_read(common::cost_from(stream, start, count))?;
    let first = if is_reverse { places.end - count } else { places.start };
    common::check_entries(reader, [(stream, first..first + count)].into_iter())?;
    let entries = match is_reverse {
        true => Elements::of(reader, stream.iter_back(places).take(most)),
        false => Elements::of(reader, stream.iter(places).take(most)),
    };
    Ok(entries.finish(Reply::Array))
}

/// Estimates the working memory of XRANGE or XREVRANGE.
fn range_cost(reader: &Reader<'_>, args: &[&[u8]], is_reverse: bool) -> Option<usize> {
    let (start, end) = if is_reverse { (2, 1) } else { (1, 2) };
    let (start, end) =
        (id::parse_start(args.get(start)?).ok()?, id::parse_end(args.get(end)?).ok()?);
    let stream = reader.kind::<Stream>(args.first()?).ok()??;
    let most = if args.len() > 3 { number::count(args.last()) } else { usize::MAX };
    Some(common::cost_from(stream, start, most.min(stream.places(start, end).len())))
}

/// The arguments of XSETID.
struct Reset {
    last: Id,
    added: Option<i64>,
    max_deleted: Id,
}

impl Reset {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let last = id::parse(at(args, 1), 0)?;
        let mut reset = Self { last, added: None, max_deleted: Id::MIN };
        for pair in from(args, 2).chunks(2) {
            match pair {
                [option, added] if option.eq_ignore_ascii_case(b"entriesadded") => {
                    let added = integer(added)?;
                    if added < 0 {
                        return Err(Reply::error("ERR entries_added must be positive"));
                    }
                    reset.added = Some(added);
                }
                [option, id] if option.eq_ignore_ascii_case(b"maxdeletedid") => {
                    reset.max_deleted = id::parse(id, 0)?;
                    if last < reset.max_deleted {
                        return Err(too_small("the provided max_deleted_entry_id"));
                    }
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(reset)
    }
}

fn too_small(than: &str) -> Reply {
    Reply::error(format!("ERR The ID specified in XSETID is smaller than {than}"))
}

fn xsetid(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let reset = Reset::parse(args.from(0))?;
    let Some(stream) = writer.kind::<Stream>(key)? else { return Err(NO_SUCH_KEY) };
    // Older sources accept such an ID.
    let is_strict = is_v4(writer.database.cluster()) && !is_replay(writer);
    if is_strict && reset.last < stream.max_deleted_id {
        return Err(too_small("current max_deleted_entry_id"));
    }
    if let Some(top) = stream.top_id() {
        if reset.last < top {
            return Err(too_small("the target stream top item"));
        }
        let len = stream.history().left;
        if reset.added.is_some_and(|added| added.unsigned_abs() < len) {
            return Err(Reply::error(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
    }
    edit_metadata(writer, key, |stream| {
        stream.reset_last_id(reset.last);
        if let Some(added) = reset.added {
            stream.entries_added = added.unsigned_abs();
        }
        if reset.max_deleted != Id::MIN {
            stream.max_deleted_id = reset.max_deleted;
        }
    })?;
    writer.notify(EventClasses::STREAM, "xsetid", key);
    Ok(Reply::Ok)
}
