//! Hash commands. Those for field deadlines are in [`expiry`].
//!
//! Expired fields may await removal. Reads hide them with [`Reader::hash`], and writes first remove
//! those that they name with [`Writer::remove_expired_fields`].

pub(super) mod expiry;
mod options;

use std::collections::BTreeSet;

use super::elements::{Element, Elements, Pair};
use super::scan::{self, ScanTarget};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::float::{Extended, extended};
use crate::keyspace::primitives::number::{self, integer, parse_i64};
use crate::keyspace::primitives::random::{self, Random};
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::spec::args::{Args, at, from};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::{self, QueueRole};
use crate::keyspace::values::hash::{Field, Hash, LiveHash};
use crate::keyspace::values::members;
use crate::keyspace::values::sequence::{Piece, Sharer};

pub(super) const SPECS: &[Spec] = &Family::new("hash", &[F::CAT_HASH]).of([
    Spec::write_key(160, "hdel", -3, hdel).removes().with(&[F::FAST]).since("2.0.0"),
    Spec::read_key(161, "hexists", 3, hexists).with(&[F::FAST]).key_flags(&["RO"]).since("2.0.0"),
    Spec::read_key(162, "hget", 3, hget).with(&[F::FAST]).since("2.0.0"),
    Spec::read_key(163, "hgetall", 2, hgetall).lists_all(memory::whole::<2>).since("2.0.0"),
    Spec::write_key(164, "hincrby", 4, hincrby)
        .updates()
        .since("2.0.0")
        .validated_by(|args| integer(at(args, 2)).map(drop)),
    Spec::write_key(165, "hincrbyfloat", 4, hincrbyfloat)
        .updates()
        .since("2.6.0")
        .validated_by(|args| float_increment(args).map(drop)),
    Spec::read_key(166, "hkeys", 2, hkeys).lists_all(memory::whole::<1>).since("2.0.0"),
    Spec::read_key(167, "hlen", 2, hlen).with(&[F::FAST]).key_flags(&["RO"]).since("2.0.0"),
    Spec::read_key(168, "hmget", -3, hmget)
        .demand(demand::COPY_EACH)
        .with(&[F::FAST])
        .since("2.0.0"),
    Spec::write_key(169, "hmset", -4, hmset)
        .on_queue(QueueRole::SetsFields)
        .with(&[F::DENYOOM, F::FAST])
        .since("2.0.0")
        .validated_by(|args| pairs(args, "hmset").map(drop)),
    Spec::read_key(170, "hrandfield", -2, hrandfield).draws().since("6.2.0"),
    Spec::read_key(171, "hscan", -3, hscan)
        .demand(Demand::Estimated(scan::members_cost))
        .since("2.8.0")
        .tips(&["nondeterministic_output"]),
    Spec::write_key(172, "hset", -4, hset)
        .on_queue(QueueRole::SetsFields)
        .with(&[F::DENYOOM, F::FAST])
        .since("2.0.0")
        .validated_by(|args| pairs(args, "hset").map(drop)),
    Spec::write_key(173, "hsetnx", 4, hsetnx).inserts().since("2.0.0").dry_run_if(ANY),
    Spec::read_key(174, "hstrlen", 3, hstrlen).with(&[F::FAST]).key_flags(&["RO"]).since("3.2.0"),
    Spec::read_key(175, "hvals", 2, hvals).lists_all(memory::whole::<1>).since("2.0.0"),
]);

/// Whether a reply lists the field names or the values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldPart {
    Name,
    Value,
}

impl FieldPart {
    fn piece<'a>(self, field: &Field<'a>) -> Piece<'a> {
        match self {
            Self::Name => field.name_piece(),
            Self::Value => field.value_piece(),
        }
    }

    fn of(self, field: &Field<'_>, sharer: &mut Sharer) -> Reply {
        self.piece(field).share(sharer)
    }
}

fn hset(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    set_pairs(writer, args, "hset").map(number::reply)
}

fn hmset(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    set_pairs(writer, args, "hmset").map(|_| Reply::Ok)
}

/// Sets fields, and returns how many of them are new.
fn set_pairs(writer: &mut Writer<'_>, args: &Args<'_>, command: &str) -> Result<usize, Reply> {
    let pairs = pairs(args.from(0), command)?;
    writer.remove_expired_fields(args.at(0), pairs.iter().map(|[name, _]| *name));
    let added = writer.edit(args.at(0), |hash: &mut Hash| {
        // A small hash keeps its fields in insertion order.
        let (mut rest, mut added) = (pairs, 0);
        while hash.ordered().is_none()
            && let Some([name, value]) = rest.split_off_first()
        {
            added += usize::from(hash.set(name, value));
        }
        let rest = members::in_storage_order(rest, |[name, _]| name);
        (added + rest.iter().filter(|[name, value]| hash.set(name, value)).count(), true)
    })?;
    writer.notify_hash("hset", args.at(0), pairs.iter().map(|[name, _]| *name));
    Ok(added)
}

/// Returns the arguments after the key as field-value pairs.
fn pairs<'s, 'a>(args: &'s [&'a [u8]], command: &str) -> Result<&'s [[&'a [u8]; 2]], Reply> {
    match from(args, 1).as_chunks::<2>() {
        (pairs, []) => Ok(pairs),
        _ => Err(wrong_arity(command)),
    }
}

fn hsetnx(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name) = (args.at(0), args.at(1));
    writer.remove_expired_fields(key, [name]);
    let is_new = writer.kind::<Hash>(key)?.is_none_or(|hash| hash.get(name).is_none());
    if is_new {
        writer.edit(key, |hash: &mut Hash| (hash.set(name, args.at(2)), true))?;
        writer.notify_hash("hset", key, [name]);
    }
    Ok(Reply::Integer(is_new.into()))
}

fn hget(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let hash = reader.hash(args.at(0))?;
    Ok(value_or_null(hash, args.at(1)))
}

fn hmget(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let hash = reader.hash(args.at(0))?;
    Ok(Reply::Array(args.from(1).iter().map(|name| value_or_null(hash, name)).collect()))
}

fn value_or_null(hash: Option<LiveHash<'_>>, name: &[u8]) -> Reply {
    let field = hash.and_then(|hash| hash.get(name));
    field.map_or(Reply::Null, |field| FieldPart::Value.of(&field, &mut Sharer::default()))
}

fn hdel(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let names = args.from(1);
    writer.remove_expired_fields(args.at(0), names.iter().copied());
    if writer.kind::<Hash>(args.at(0))?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let published = published_deletions(writer, args.at(0), names);
    let is_no_op = |hash: &Hash| names.iter().all(|name| hash.get(name).is_none());
    let removed = writer.edit_unless(args.at(0), is_no_op, |hash| {
        let names = members::in_storage_order(names, |name| name);
        let removed = names.iter().filter(|name| hash.remove(name)).count();
        (removed, removed > 0)
    })?;
    if removed > 0 {
        notify_deleted(writer, args.at(0), published);
    }
    Ok(number::reply(removed))
}

/// Returns the fields that a deletion will publish: each existing one once, or none if subkey
/// notifications are disabled.
fn published_deletions<'n>(writer: &Writer<'_>, key: &[u8], names: &[&'n [u8]]) -> Vec<&'n [u8]> {
    if !writer.database.cluster().notifies_fields() {
        return Vec::new();
    }
    let (hash, mut seen) = (writer.kind::<Hash>(key).ok().flatten(), BTreeSet::new());
    let exists = |name: &[u8]| hash.is_some_and(|hash| hash.get(name).is_some());
    names.iter().copied().filter(|name| exists(name) && seen.insert(*name)).collect()
}

/// Publishes `hdel`, and `del` if the hash is gone. If expired fields remain in it, their removal
/// publishes `del`.
fn notify_deleted<'n>(
    writer: &mut Writer<'_>,
    key: &[u8],
    names: impl IntoIterator<Item = &'n [u8]>,
) {
    writer.notify_hash("hdel", key, names);
    if writer.notifies(EventClasses::GENERIC) && writer.store().get(key).is_none() {
        writer.notify(EventClasses::GENERIC, "del", key);
    }
}

fn hexists(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let hash = reader.hash(args.at(0))?;
    let exists = hash.is_some_and(|hash| hash.get(args.at(1)).is_some());
    Ok(Reply::Integer(exists.into()))
}

fn hlen(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(number::reply(reader.hash(args.at(0))?.map_or(0, LiveHash::len)))
}

fn hstrlen(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let field = reader.hash(args.at(0))?.and_then(|hash| hash.get(args.at(1)));
    Ok(number::reply(field.map_or(0, |field| field.value().len())))
}

fn hkeys(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    all(reader, args, FieldPart::Name)
}

fn hvals(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    all(reader, args, FieldPart::Value)
}

fn all(reader: &Reader<'_>, args: &Args<'_>, part: FieldPart) -> Result<Reply, Reply> {
    Ok(list_fields(reader, args.at(0), |field| part.piece(&field))?.finish(Reply::Array))
}

fn hgetall(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(list_fields(reader, args.at(0), pair)?.finish(Reply::Map))
}

/// Lists an element for each field of the hash at a key.
fn list_fields<'a, E: Element>(
    reader: &Reader<'a>,
    key: &[u8],
    element: impl FnMut(Field<'a>) -> E,
) -> Result<Elements<E::Shared>, Reply> {
    let hash = reader.hash(key)?;
    let mut all = Elements::new(reader, hash.map_or(0, LiveHash::len));
    all.extend(hash.into_iter().flat_map(LiveHash::iter).map(element));
    Ok(all)
}

fn pair(field: Field<'_>) -> (Piece<'_>, Piece<'_>) {
    (field.name_piece(), field.value_piece())
}

fn hincrby(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name) = (args.at(0), args.at(1));
    let amount = integer(args.at(2))?;
    writer.remove_expired_fields(key, [name]);
    let old = match writer.kind::<Hash>(key)?.and_then(|hash| hash.get(name)) {
        Some(field) => {
            parse_i64(field.value()).ok_or(Reply::error("ERR hash value is not an integer"))?
        }
        None => 0,
    };
    let overflow = Reply::error("ERR increment or decrement would overflow");
    let new = old.checked_add(amount).ok_or(overflow)?;
    let text = new.to_string();
    writer.edit(key, |hash: &mut Hash| (hash.set_keeping_deadline(name, text.as_bytes()), true))?;
    writer.notify_hash("hincrby", key, [name]);
    Ok(Reply::Integer(new))
}

/// Parses the increment of HINCRBYFLOAT.
fn float_increment(args: &[&[u8]]) -> Result<Extended, Reply> {
    match extended(at(args, 2))? {
        Extended::Infinite => Err(Reply::error("ERR value is NaN or Infinity")),
        amount => Ok(amount),
    }
}

fn hincrbyfloat(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, name) = (args.at(0), args.at(1));
    let amount = float_increment(args.from(0))?;
    writer.remove_expired_fields(key, [name]);
    let old = match writer.kind::<Hash>(key)?.and_then(|hash| hash.get(name)) {
        Some(field) => {
            Extended::parse(field.value()).ok_or(Reply::error("ERR hash value is not a float"))?
        }
        None => Extended::ZERO,
    };
    let infinite = Reply::error("ERR increment would produce NaN or Infinity");
    let new = old.add(&amount).ok_or(infinite)?.to_string();
    writer.edit(key, |hash: &mut Hash| (hash.set_keeping_deadline(name, new.as_bytes()), true))?;
    writer.notify_hash("hincrbyfloat", key, [name]);
    Ok(Reply::bulk(new))
}

/// A positive count returns distinct fields. A negative count allows repeats.
fn hrandfield(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut random = Random::new(reader.seed);
    let mut sharer = Sharer::default();
    if args.len() == 1 {
        let hash = reader.hash(args.at(0))?;
        let field = hash.and_then(|hash| hash.select(vec![random.below(hash.len())]).next());
        return Ok(field.map_or(Reply::Null, |field| FieldPart::Name.of(&field, &mut sharer)));
    }
    let (count, with_values) = random::draw_options(args.from(1), b"withvalues")?;
    let Some(hash) = reader.hash(args.at(0))? else { return Ok(Reply::Array(Vec::new())) };
    let fields = hash.select(random.draw(count, hash.len())?);
    Ok(if with_values {
        Elements::of(reader, fields.map(pair).map(Pair)).finish(Reply::Pairs)
    } else {
        Elements::of(reader, fields.map(|field| field.name_piece())).finish(Reply::Array)
    })
}

fn hscan(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let cursor = scan::cursor(reader, args.at(1))?;
    let Some(hash) = reader.kind::<Hash>(args.at(0))? else {
        return Ok(scan::reply(0, Elements::new(reader, 0)));
    };
    let options = scan::ScanOptions::parse(args.from(2), ScanTarget::Hash, reader.cluster.level)?;
    let mut found = Elements::new(reader, 0);
    let mut visit = |field: Field<'_>, steps: &mut u64| {
        if field.is_live(reader.expiry_time) && options.wants_name(field.name(), steps) {
            found.push(&field.name_piece());
            if !options.names_only {
                found.push(&field.value_piece());
            }
        }
    };
    let next = match hash.ordered() {
        Some(entries) => scan::large(entries, cursor, &options, |piece, steps| {
            visit(hash.field(piece), steps);
        }),
        None => scan::small(hash.iter_from(0), visit)?,
    };
    Ok(scan::reply(next, found))
}
