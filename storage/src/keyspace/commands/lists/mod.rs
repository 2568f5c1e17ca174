//! List commands: all specs, pushes, and access by index.

mod moves;
mod pops;
mod search;

use super::elements::{Element, Elements};
use super::events;
use crate::keyspace::commands::timeout::check_timeout;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, from_start, integer, places};
use crate::keyspace::primitives::reply::{NO_SUCH_KEY, Reply};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::{ANY, BlocksOn, Spec};
use crate::keyspace::spec::demand::Demand;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::keys::KeySpec;
use crate::keyspace::spec::memory::{self, POPPED, QueueRole};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::list::{End, List};
use crate::keyspace::values::sequence::Sharer;
use moves::{blmove, brpoplpush, lmove, rpoplpush};
use pops::{blmpop, blpop, brpop, lmpop, lpop, rpop};
use search::{linsert, lpos, lrem};

pub(super) const SPECS: &[Spec] = &Family::new("list", &[F::CAT_LIST]).of([
    Spec::write(192, "blmove", 6, blmove)
        .on_queue(QueueRole::Moves)
        .moves_element()
        .with(&[F::DENYOOM])
        .copies_value()
        .since("6.2.0")
        .blocks_on(BlocksOn::Source)
        .validated_by(|args| moves::blocking_ends(args, FeatureLevel::LATEST).map(drop)),
    Spec::write(193, "blmpop", -5, blmpop)
        .on_queue(QueueRole::Removes)
        .more_keys(&[KeySpec::counted(2, "RW access delete")])
        .scratch(|reader, args| memory::pop_first(reader, args.get(1..)?, POPPED))
        .work(|args, elements| number::count(args.last()).min(elements))
        .since("7.0.0")
        .blocks_on(BlocksOn::Counted)
        .dry_run_if(ANY)
        .validated_by(|args| pops::blocking_first_of(args, FeatureLevel::LATEST).map(drop)),
    Spec::write(194, "blpop", -3, blpop)
        .on_queue(QueueRole::Removes)
        .pops_blocking()
        .since("2.0.0")
        .validated_by(|args| pops::blocking_keys(args, FeatureLevel::LATEST).map(drop)),
    Spec::write(195, "brpop", -3, brpop)
        .on_queue(QueueRole::Removes)
        .pops_blocking()
        .since("2.0.0")
        .validated_by(|args| pops::blocking_keys(args, FeatureLevel::LATEST).map(drop)),
    Spec::write(196, "brpoplpush", 4, brpoplpush)
        .on_queue(QueueRole::Moves)
        .moves_element()
        .with(&[F::DENYOOM])
        .copies_value()
        .since("2.2.0")
        .blocks_on(BlocksOn::Source)
        .validated_by(|args| check_timeout(at(args, 2), FeatureLevel::LATEST)),
    Spec::read_key(197, "lindex", 3, lindex).since("1.0.0"),
    Spec::write_key(198, "linsert", 5, linsert)
        .with(&[F::DENYOOM])
        .key_flags(&["RW insert"])
        .searches(search::linsert_length)
        .since("2.2.0")
        .validated_by(|args| search::is_behind(args).map(drop)),
    Spec::read_key(199, "llen", 2, llen).with(&[F::FAST]).key_flags(&["RO"]).since("1.0.0"),
    Spec::write(200, "lmove", 5, lmove)
        .on_queue(QueueRole::Moves)
        .moves_element()
        .with(&[F::DENYOOM])
        .copies_value()
        .since("6.2.0")
        .validated_by(|args| moves::ends(args).map(drop)),
    Spec::write(201, "lmpop", -4, lmpop)
        .on_queue(QueueRole::Removes)
        .more_keys(&[KeySpec::counted(1, "RW access delete")])
        .scratch(|reader, args| memory::pop_first(reader, args, POPPED))
        .work(|args, elements| number::count(args.last()).min(elements))
        .since("7.0.0")
        .validated_by(|args| pops::FirstOf::parse(args).map(drop))
        .dry_run_if(ANY),
    Spec::write_key(202, "lpop", -2, lpop)
        .on_queue(QueueRole::Removes)
        .pops(memory::pop::<POPPED>)
        .since("1.0.0")
        .validated_by(|args| pops::pop_count(args, "lpop").map(drop)),
    Spec::read_key(203, "lpos", -3, lpos)
        .demand(Demand::AtMost(search::lpos_cost))
        .searches(search::lpos_length)
        .since("6.0.6"),
    Spec::write_key(204, "lpush", -3, lpush).inserts().always_adds_if(ANY).since("1.0.0"),
    Spec::write_key(205, "lpushx", -3, lpushx).inserts().since("2.2.0").dry_run_if(ANY),
    Spec::read_key(206, "lrange", 4, lrange)
        .scratch(memory::range)
        .work(number::between)
        .since("1.0.0"),
    Spec::write_key(207, "lrem", 4, lrem)
        .on_queue(QueueRole::Removes)
        .removes()
        .searches(search::lrem_length)
        .since("1.0.0")
        .validated_by(|args| integer(at(args, 1)).map(drop)),
    Spec::write_key(208, "lset", 4, lset).with(&[F::DENYOOM]).since("1.0.0"),
    Spec::write_key(209, "ltrim", 4, ltrim)
        .on_queue(QueueRole::Trims)
        .removes()
        .work(|args, elements| elements - number::between(args, elements))
        .since("1.0.0")
        .validated_by(|args| range(args).map(drop)),
    Spec::write_key(210, "rpop", -2, rpop)
        .on_queue(QueueRole::Removes)
        .pops(memory::pop::<POPPED>)
        .since("1.0.0")
        .validated_by(|args| pops::pop_count(args, "rpop").map(drop)),
    Spec::write(211, "rpoplpush", 3, rpoplpush)
        .on_queue(QueueRole::Moves)
        .moves_element()
        .with(&[F::DENYOOM])
        .copies_value()
        .since("1.2.0"),
    Spec::write_key(212, "rpush", -3, rpush).inserts().always_adds_if(ANY).since("1.0.0"),
    Spec::write_key(213, "rpushx", -3, rpushx).inserts().since("2.2.0").dry_run_if(ANY),
]);

fn lpush(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    push(writer, args, End::Left)
}

fn rpush(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    push(writer, args, End::Right)
}

fn lpushx(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    push_if_exists(writer, args, End::Left)
}

fn rpushx(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    push_if_exists(writer, args, End::Right)
}

fn push_if_exists(writer: &mut Writer<'_>, args: &Args<'_>, end: End) -> Result<Reply, Reply> {
    match writer.kind::<List>(args.at(0))? {
        Some(_) => push(writer, args, end),
        None => Ok(Reply::Integer(0)),
    }
}

fn push(writer: &mut Writer<'_>, args: &Args<'_>, end: End) -> Result<Reply, Reply> {
    let length = writer.edit(args.at(0), |list: &mut List| {
        args.from(1).iter().for_each(|element| list.push(end, element));
        (list.len(), true)
    })?;
    writer.notify(EventClasses::LIST, end.push_event(), args.at(0));
    Ok(number::reply(length))
}

fn llen(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(number::reply(reader.kind::<List>(args.at(0))?.map_or(0, List::len)))
}

fn lindex(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let Some(list) = reader.kind::<List>(args.at(0))? else { return Ok(Reply::Null) };
    let element = place(integer(args.at(1))?, list.len()).and_then(|place| list.at(place));
    Ok(element.map_or(Reply::Null, |element| element.share(&mut Sharer::default())))
}

fn lset(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let list = writer.kind::<List>(args.at(0))?.ok_or(NO_SUCH_KEY)?;
    let out_of_range = Reply::error("ERR index out of range");
    let place = place(integer(args.at(1))?, list.len()).ok_or(out_of_range)?;
    writer.edit(args.at(0), |list: &mut List| (list.set(place, args.at(2)), true))?;
    writer.notify(EventClasses::LIST, "lset", args.at(0));
    Ok(Reply::Ok)
}

fn lrange(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let range = range(args.from(0))?;
    let Some(list) = reader.kind::<List>(args.at(0))? else { return Ok(Reply::Array(Vec::new())) };
    let places = places(range, list.len());
    let elements = list.iter_from(places.start).take(places.len());
    Ok(Elements::of(reader, elements).finish(Reply::Array))
}

fn ltrim(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let range = range(args.from(0))?;
    if writer.kind::<List>(args.at(0))?.is_some() {
        // In Redis it counts as a write for WATCH and for caches, even if it removes nothing.
        let always_writes = writer.database.cluster().level.follows_redis_8_8();
        let is_no_op =
            |list: &List| !always_writes && places(range, list.len()).len() == list.len();
        writer.edit_unless(args.at(0), is_no_op, |list| {
            let has_changed = list.trim(places(range, list.len()));
            ((), has_changed || always_writes)
        })?;
        events::notify_removal(writer, EventClasses::LIST, "ltrim", args.at(0));
    }
    Ok(Reply::Ok)
}

/// Parses the start and stop of LRANGE or LTRIM.
fn range(args: &[&[u8]]) -> Result<(i64, i64), Reply> {
    Ok((integer(at(args, 1))?, integer(at(args, 2))?))
}

/// Converts an index to a position, if it is in range.
fn place(index: i64, length: usize) -> Option<usize> {
    usize::try_from(from_start(index, length)).ok().filter(|place| *place < length)
}
