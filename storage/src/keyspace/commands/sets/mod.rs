//! Set commands.

mod algebra;

use super::elements::Elements;
use super::{events, scan};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, key_count, natural, pop_count};
use crate::keyspace::primitives::random::{self, Random};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::keys::KeySpec;
use crate::keyspace::spec::memory::{self, Growth, POPPED};
use crate::keyspace::spec::work::{self, WHOLE};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::members;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::set::{Listpacks, Member, Set};
use algebra::{difference, intersection, intersection_within, sets, union};

pub(super) const SPECS: &[Spec] = &Family::new("set", &[F::CAT_SET]).of([
    Spec::write_key(224, "sadd", -3, sadd).inserts().since("1.0.0").dry_run_if(ANY),
    Spec::read_key(225, "scard", 2, scard).with(&[F::FAST]).key_flags(&["RO"]).since("1.0.0"),
    Spec::read(226, "sdiff", -2, sdiff)
        .demand(Demand::AtMost(|reader, args| demand::merged::<0, 1>(reader, args.get(..1)?)))
        .keys_at(1, -1, 1)
        .searches(work::of_difference)
        .since("1.0.0")
        .tips(&["nondeterministic_output_order"]),
    Spec::write(227, "sdiffstore", -3, sdiffstore)
        .demand(Demand::AtMost(|reader, args| demand::copy(reader, args.get(1..)?)))
        .stores_result()
        .searches(|reader, args| work::of_difference(reader, args.get(1..)?))
        .keys_at(1, -1, 1)
        .key_flags(&["OW update", "RO access"])
        .since("1.0.0"),
    Spec::read(228, "sinter", -2, sinter)
        .demand(Demand::AtMost(demand::smallest))
        .keys_at(1, -1, 1)
        .searches(work::of_intersection)
        .since("1.0.0")
        .tips(&["nondeterministic_output_order"]),
    Spec::read(229, "sintercard", -3, sintercard)
        .more_keys(&[KeySpec::counted(1, "RO access")])
        .searches(sintercard_work)
        .since("7.0.0"),
    Spec::write(230, "sinterstore", -3, sinterstore)
        .demand(Demand::AtMost(|reader, args| demand::smallest(reader, args.get(1..)?)))
        .stores_result()
        .searches(|reader, args| work::of_intersection(reader, args.get(1..)?))
        .keys_at(1, -1, 1)
        .key_flags(&["OW update", "RO access"])
        .since("1.0.0"),
    Spec::read_key(231, "sismember", 3, sismember)
        .with(&[F::FAST])
        .key_flags(&["RO"])
        .since("1.0.0"),
    Spec::read_key(232, "smembers", 2, smembers).lists_all(memory::whole::<1>).since("1.0.0"),
    Spec::read_key(233, "smismember", -3, smismember)
        .demand(demand::PART_EACH)
        .with(&[F::FAST])
        .since("6.2.0"),
    Spec::write(234, "smove", 4, smove)
        .moves_element()
        .with(&[F::FAST])
        .grows(Growth::Bookkeeping)
        .since("1.0.0"),
    Spec::write_key(235, "spop", -2, spop)
        .pops(memory::pop::<POPPED>)
        .since("1.0.0")
        .tips(&["nondeterministic_output"])
        .validated_by(|args| pop_count(args).map(drop)),
    Spec::read_key(236, "srandmember", -2, srandmember).draws().since("1.0.0"),
    Spec::write_key(237, "srem", -3, srem).removes().with(&[F::FAST]).since("1.0.0"),
    Spec::read_key(238, "sscan", -3, sscan)
        .demand(Demand::Estimated(scan::members_cost))
        .since("2.8.0")
        .tips(&["nondeterministic_output"]),
    Spec::read(239, "sunion", -2, sunion)
        .demand(Demand::AtMost(demand::merged::<0, 1>))
        .keys_at(1, -1, 1)
        .work(WHOLE)
        .since("1.0.0")
        .tips(&["nondeterministic_output_order"]),
    Spec::write(240, "sunionstore", -3, sunionstore)
        .demand(Demand::AtMost(demand::merged::<1, 0>))
        .stores_result()
        .keys_at(1, -1, 1)
        .key_flags(&["OW update", "RO access"])
        .since("1.0.0"),
]);

/// SPOP shrinks the encoding if it takes this many times the members that remain.
const POPPED_TIMES: usize = 5;

fn listpacks(writer: &Writer<'_>) -> Listpacks {
    writer.database.cluster().level.set_listpacks()
}

fn sadd(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (names, listpacks) = (args.from(1), listpacks(writer));
    let is_no_op = |set: &Set| names.iter().all(|name| set.contains(name));
    let added = writer.edit_unless(args.at(0), is_no_op, |set| {
        if listpacks == Listpacks::Allowed {
            set.reserve(names);
        }
        let names = members::in_storage_order(names, |name| name);
        let added = names.iter().filter(|name| set.insert(name, listpacks)).count();
        (added, added > 0)
    })?;
    if added > 0 {
        writer.notify(EventClasses::SET, "sadd", args.at(0));
    }
    Ok(number::reply(added))
}

fn srem(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    if writer.kind::<Set>(args.at(0))?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let names = args.from(1);
    let is_no_op = |set: &Set| !names.iter().any(|name| set.contains(name));
    let removed = writer.edit_unless(args.at(0), is_no_op, |set| {
        let names = members::in_storage_order(names, |name| name);
        let removed = names.iter().filter(|name| set.remove(name)).count();
        (removed, removed > 0)
    })?;
    if removed > 0 {
        events::notify_removal(writer, EventClasses::SET, "srem", args.at(0));
    }
    Ok(number::reply(removed))
}

fn scard(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(number::reply(reader.kind::<Set>(args.at(0))?.map_or(0, Set::len)))
}

fn sismember(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(is_member(reader.kind(args.at(0))?, args.at(1)))
}

fn smismember(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let set = reader.kind(args.at(0))?;
    Ok(Reply::Array(args.from(1).iter().map(|name| is_member(set, name)).collect()))
}

fn is_member(set: Option<&Set>, name: &[u8]) -> Reply {
    Reply::Integer(set.is_some_and(|set| set.contains(name)).into())
}

fn smembers(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let set = reader.kind::<Set>(args.at(0))?;
    Ok(set.map_or(Reply::Set(Vec::new()), |set| show(reader, set)))
}

fn show(reader: &Reader<'_>, set: &Set) -> Reply {
    Elements::of(reader, set.iter_from(0)).finish(Reply::Set)
}

fn shown<'a>(members: impl Iterator<Item = Member<'a>>) -> Vec<Reply> {
    let mut sharer = Sharer::default();
    members.map(|member| Reply::Bulk(member.share(&mut sharer))).collect()
}

/// If the source is missing, the destination's type is not checked.
fn smove(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (source, destination, name) = (args.at(0), args.at(1), args.at(2));
    let Some(set) = writer.kind::<Set>(source)? else { return Ok(Reply::Integer(0)) };
    let exists = set.contains(name);
    writer.kind::<Set>(destination)?;
    if exists && source != destination {
        writer.edit(source, |set: &mut Set| ((), set.remove(name)))?;
        events::notify_removal(writer, EventClasses::SET, "srem", source);
        let listpacks = listpacks(writer);
        let is_added = writer.edit(destination, |set: &mut Set| {
            let is_added = set.insert(name, listpacks);
            (is_added, is_added)
        })?;
        if is_added {
            writer.notify(EventClasses::SET, "sadd", destination);
        }
    }
    Ok(Reply::Integer(exists.into()))
}

fn spop(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let count = pop_count(args.from(0))?;
    let (key, listpacks) = (args.at(0), listpacks(writer));
    let mut random = Random::new(writer.seed);
    if writer.kind::<Set>(key)?.is_none() {
        return Ok(count.map_or(Reply::Null, |_| Reply::Set(Vec::new())));
    }
    let mut popped = writer.edit(key, |set: &mut Set| {
        let places = random.sample(count.unwrap_or(1), set.len());
        let popped = shown(places.iter().filter_map(|place| set.at(*place)));
        set.remove_at(&places);
        if count.is_some() && set.len() * POPPED_TIMES <= places.len() {
            set.shrink(listpacks);
        }
        (popped, !places.is_empty())
    })?;
    if !popped.is_empty() {
        events::notify_removal(writer, EventClasses::SET, "spop", key);
    }
    Ok(match count {
        Some(_) => Reply::Set(popped),
        None => popped.pop().unwrap_or(Reply::Null),
    })
}

/// A positive count returns distinct members. A negative count allows repeats.
fn srandmember(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut random = Random::new(reader.seed);
    let count = match args.from(1) {
        [] => None,
        [count] => Some(random::draw_count(count)?),
        _ => return Err(SYNTAX),
    };
    let set = reader.kind::<Set>(args.at(0))?;
    let Some(count) = count else {
        let member = set.and_then(|set| set.at(random.below(set.len())));
        let member = member.map(|member| member.share(&mut Sharer::default()));
        return Ok(member.map_or(Reply::Null, Reply::Bulk));
    };
    let Some(set) = set else { return Ok(Reply::Array(Vec::new())) };
    let places = random.draw(count, set.len())?;
    let mut drawn = Elements::new(reader, places.len());
    drawn.extend(places.into_iter().filter_map(|place| set.at(place)));
    Ok(drawn.finish(Reply::Array))
}

fn sinter(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let sets = sets(reader, args.from(0))?;
    let mut sharer = Sharer::default();
    let reply = |member: Member<'_>| Reply::Bulk(member.share(&mut sharer));
    reader.collect(|| intersection(sets.clone()), |_| PART, reply).map(Reply::Set)
}

fn sunion(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let all = union(sets(reader, args.from(0))?, reader.cluster.level.set_listpacks());
    show_result(reader, &all)
}

/// Returns the members of a temporary set, which the reply keeps in memory.
fn show_result(reader: &Reader<'_>, set: &Set) -> Result<Reply, Reply> {
    reader.check_memory(set.footprint() + set.len() * PART)?;
    Ok(show(reader, set))
}

fn sdiff(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let left = difference(&sets(reader, args.from(0))?, reader.cluster.level.set_listpacks());
    show_result(reader, &left)
}

/// Returns the keys and the limit of SINTERCARD.
fn parse_sintercard<'s, 'a>(args: &'s [&'a [u8]]) -> Result<(&'s [&'a [u8]], usize), Reply> {
    let count = key_count(at(args, 0))?;
    let Some((keys, options)) = from(args, 1).split_at_checked(count) else {
        return Err(Reply::error("ERR Number of keys can't be greater than number of args"));
    };
    let mut limit = 0;
    let (pairs, rest) = options.as_chunks::<2>();
    for [name, value] in pairs {
        if !name.eq_ignore_ascii_case(b"limit") {
            return Err(SYNTAX);
        }
        limit = natural(value, 0, "ERR LIMIT can't be negative")?;
    }
    if !rest.is_empty() {
        return Err(SYNTAX);
    }
    Ok((keys, if limit == 0 { usize::MAX } else { limit }))
}

fn sintercard(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (keys, limit) = parse_sintercard(args.from(0))?;
    Ok(number::reply(intersection(sets(reader, keys)?).take(limit).count()))
}

fn sintercard_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (keys, limit) = parse_sintercard(args).ok()?;
    let sets = sets(reader, keys).ok()?;
    let found = |visited| intersection_within(sets, visited).take(limit).count();
    work::of_limited_intersection(reader, args, limit, found)
}

fn sinterstore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let members = intersection(sets(&writer.reader(), args.from(1))?);
    let result = Set::smallest(members.map(|member| member.name()), listpacks(writer));
    Ok(events::store(writer, EventClasses::SET, "sinterstore", args.at(0), result))
}

fn sunionstore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let result = union(sets(&writer.reader(), args.from(1))?, listpacks(writer));
    Ok(events::store(writer, EventClasses::SET, "sunionstore", args.at(0), result))
}

fn sdiffstore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let result = difference(&sets(&writer.reader(), args.from(1))?, listpacks(writer));
    Ok(events::store(writer, EventClasses::SET, "sdiffstore", args.at(0), result))
}

fn sscan(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let cursor = scan::cursor(reader, args.at(1))?;
    let Some(set) = reader.kind::<Set>(args.at(0))? else {
        return Ok(scan::reply(0, Elements::new(reader, 0)));
    };
    let options =
        scan::ScanOptions::parse(args.from(2), scan::ScanTarget::Set, reader.cluster.level)?;
    let mut found = Elements::new(reader, 0);
    let mut visit = |member: Member<'_>, steps: &mut u64| {
        if options.wants_name(&member.name(), steps) {
            found.push(&member);
        }
    };
    let next = match set.table() {
        Some(entries) => scan::large(entries, cursor, &options, |piece, steps| {
            visit(Member::Entry(piece), steps);
        }),
        None => scan::small(set.iter_from(0), visit)?,
    };
    Ok(scan::reply(next, found))
}
