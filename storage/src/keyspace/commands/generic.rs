//! Generic commands, for keys of any type: DEL, EXISTS, RENAME, COPY, MOVE, OBJECT and others.
//!
//! The handlers of KEYS, SCAN and RANDOMKEY are in [`scan`](super::scan).

use super::events;
use super::scan::{keys, randomkey, scan};
use super::server::require_databases;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, integer, parse_i64};
use crate::keyspace::primitives::reply::{NO_SUCH_KEY, Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::container;
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::work::WHOLE;
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::value::Value;

pub(crate) const KEYVERSION: u16 = 83;

pub(super) const SPECS: &[Spec] = &Family::new("generic", &[F::CAT_KEYSPACE]).of([
    Spec::write(64, "del", -2, del)
        .only_deletes_keys()
        .keys_at(1, -1, 1)
        .key_flags(&["RM delete"])
        .since("1.0.0")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .dry_run_if(ANY),
    Spec::write(65, "unlink", -2, del)
        .only_deletes_keys()
        .with(&[F::FAST])
        .keys_at(1, -1, 1)
        .key_flags(&["RM delete"])
        .since("4.0.0")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .dry_run_if(ANY),
    Spec::read(66, "exists", -2, exists)
        .only_inspects()
        .with(&[F::FAST])
        .keys_at(1, -1, 1)
        .key_flags(&["RO"])
        .since("1.0.0")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"]),
    Spec::read_key(KEYVERSION, "keyversion", 2, keyversion)
        .only_inspects()
        .with(&[F::FAST])
        .key_flags(&["RO"])
        .since("8.8.0"),
    Spec::read_key(67, "type", 2, type_of)
        .only_inspects()
        .with(&[F::FAST])
        .key_flags(&["RO"])
        .since("1.0.0"),
    Spec::read(68, "touch", -2, exists)
        .with(&[F::FAST])
        .keys_at(1, -1, 1)
        .key_flags(&["RO"])
        .since("3.2.1")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"]),
    Spec::read(69, "keys", 2, keys)
        .lists_matching_keys()
        .names_keys()
        .demand(Demand::AtMost(demand::all_keys))
        .with(&[F::CAT_DANGEROUS, F::HEAVY])
        .counted_by(super::scan::keys_work)
        .since("1.0.0")
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"]),
    Spec::read(70, "scan", -2, scan)
        .names_keys()
        .demand(Demand::Estimated(super::scan::keys_cost))
        .since("2.8.0")
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    Spec::read(71, "randomkey", 1, randomkey).names_keys().since("1.0.0").tips(&[
        "request_policy:all_shards",
        "response_policy:special",
        "nondeterministic_output",
    ]),
    Spec::write(72, "rename", 3, rename)
        .moves_values()
        .grows(Growth::Bookkeeping)
        .keys_at(1, 2, 1)
        .key_flags(&["RW access delete", "OW update"])
        .since("1.0.0"),
    Spec::write(73, "renamenx", 3, renamenx)
        .moves_values()
        .with(&[F::FAST])
        .grows(Growth::Bookkeeping)
        .keys_at(1, 2, 1)
        .key_flags(&["RW access delete", "OW insert"])
        .since("1.0.0")
        .dry_run_if(ANY),
    Spec::write(74, "copy", -3, copy)
        .in_cluster(copy_in_cluster)
        .moves_values()
        .with(&[F::DENYOOM])
        .grows(Growth::Derived)
        .keys_at(1, 2, 1)
        .key_flags(&["RO access", "OW update"])
        .since("6.2.0")
        .validated_by(|args| CopyOptions::parse(args).map(drop)),
    Spec::write_key(81, "move", 3, move_key)
        .in_cluster(|_| Err(Reply::error("ERR MOVE is not allowed in cluster mode")))
        .moves_values()
        .with(&[F::FAST])
        .key_flags(&["RW access update"])
        .dry_run_if(ANY)
        .since("1.0.0"),
    Spec::read(75, "object", -2, object)
        .only_inspects()
        .flags_only(&[])
        .reports_misses_if(|_| false)
        .since("2.2.3")
        .contains(OBJECT),
    Spec::read(115, "memory", -2, memory)
        .only_inspects()
        .flags_only(&[])
        .work(WHOLE)
        .counted_by(|reader, _| reader.cluster.level.reports_footprints().then_some(0))
        .reports_misses_if(|_| false)
        .doc("server", "4.0.0")
        .contains(MEMORY),
]);

const MEMORY: &[Spec] = &[
    Spec::session("memory|help", 2).with(&[F::LOADING, F::STALE]).doc("server", "4.0.0"),
    Spec::session("memory|stats", 2).doc("server", "4.0.0").tips(&[
        "nondeterministic_output",
        "request_policy:all_shards",
        "response_policy:special",
    ]),
    Spec::session("memory|usage", -3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .key_flags(&["RO"])
        .doc("server", "4.0.0"),
];

const OBJECT: &[Spec] = &Family::new("generic", &[F::CAT_KEYSPACE]).of([
    Spec::session("object|encoding", 3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .since("2.2.3")
        .tips(&["nondeterministic_output"]),
    Spec::session("object|freq", 3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .since("4.0.0")
        .tips(&["nondeterministic_output"]),
    Spec::session("object|help", 2).with(&[F::LOADING, F::STALE]).since("6.2.0"),
    Spec::session("object|idletime", 3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .since("2.2.3")
        .tips(&["nondeterministic_output"]),
    Spec::session("object|refcount", 3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .since("2.2.3")
        .tips(&["nondeterministic_output"]),
]);

/// The longest string for which Redis allocates object and bytes together.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Redis 7.0 shares the objects of integers below this, and gives them the largest refcount.
const SHARED_INTEGERS: i64 = 10_000;
const SHARED_OWNERS: i64 = i32::MAX as i64;

fn del(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let removed = args.from(0).iter().filter(|key| events::delete(writer, key).is_some()).count();
    Ok(number::reply(removed))
}

/// Also TOUCH: there is no idle time to reset.
fn exists(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(number::reply(args.from(0).iter().filter(|key| reader.get(key).is_some()).count()))
}

fn type_of(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let item = reader.get(args.at(0));
    Ok(Reply::Simple(item.map_or("none", |item| item.value().type_name())))
}

/// Returns the index of the log entry that last wrote a key, for use as a fencing token.
fn keyversion(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(reader.get(args.at(0)).map_or(Reply::Null, |item| number::reply(reader.version(item))))
}

fn rename(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    rename_key(writer, args.at(0), args.at(1))?;
    Ok(Reply::Ok)
}

fn renamenx(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    if writer.get(args.at(0)).is_some() && writer.get(args.at(1)).is_some() {
        return Ok(Reply::Integer(0));
    }
    rename_key(writer, args.at(0), args.at(1))?;
    Ok(Reply::Integer(1))
}

/// Renames a key. The value counts as written, unless both names are equal.
fn rename_key(writer: &mut Writer<'_>, from: &[u8], to: &[u8]) -> Result<(), Reply> {
    if writer.get(from).is_none() {
        return Err(NO_SUCH_KEY);
    }
    if from != to
        && let Some(item) = writer.remove(from)
    {
        let replaced = events::recreate(writer, to, item.value(), item.stored_deadline());
        writer.notify(EventClasses::GENERIC, "rename_from", from);
        writer.notify(EventClasses::GENERIC, "rename_to", to);
        replaced.notify(writer, to);
    }
    Ok(())
}

fn move_key(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    require_databases(writer)?;
    let (key, db) = (args.at(0), DbIndex::parse(args.at(1))?);
    if db == writer.db {
        return Err(same_object());
    }
    if writer.reader().select(db).get(key).is_some() {
        return Ok(Reply::Integer(0));
    }
    let Some(item) = writer.remove(key) else { return Ok(Reply::Integer(0)) };
    writer.in_db(db, |writer| writer.put(key, item.value(), item.stored_deadline()));
    writer.notify(EventClasses::GENERIC, "move_from", key);
    writer.in_db(db, |writer| writer.notify(EventClasses::GENERIC, "move_to", key));
    Ok(Reply::Integer(1))
}

fn copy(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let options = CopyOptions::parse(args.from(0))?;
    let (from, to, db) = (args.at(0), args.at(1), options.db.unwrap_or(writer.db));
    if db != writer.db {
        require_databases(writer)?;
    } else if from == to {
        return Err(same_object());
    }
    let Some(item) = writer.get(from).cloned() else { return Ok(Reply::Integer(0)) };
    writer.in_db(db, |writer| {
        if !options.replace && writer.get(to).is_some() {
            return Ok(Reply::Integer(0));
        }
        let replaced = events::recreate(writer, to, item.value(), item.stored_deadline());
        writer.notify(EventClasses::GENERIC, "copy_to", to);
        replaced.notify(writer, to);
        Ok(Reply::Integer(1))
    })
}

#[derive(Default)]
struct CopyOptions {
    replace: bool,
    /// The destination database, by default the selected one.
    db: Option<DbIndex>,
}

impl CopyOptions {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let mut options = Self::default();
        let mut words = from(args, 2).iter();
        while let Some(word) = words.next() {
            match upper(word, &mut [0; 16]) {
                b"REPLACE" => options.replace = true,
                b"DB" => options.db = Some(DbIndex::parse(words.next().ok_or(SYNTAX)?)?),
                _ => return Err(SYNTAX),
            }
        }
        if options.db.is_none() && at(args, 0) == at(args, 1) {
            return Err(same_object());
        }
        Ok(options)
    }
}

fn copy_in_cluster(args: &[&[u8]]) -> Result<(), Reply> {
    if CopyOptions::parse(args).is_ok_and(|it| it.db.is_some_and(|db| db != DbIndex::ZERO)) {
        return Err(Reply::error("ERR Copying to another database is not allowed in cluster mode"));
    }
    Ok(())
}

fn same_object() -> Reply {
    Reply::error("ERR source and destination objects are the same")
}

/// The subcommands that look at a key. OBJECT HELP does not, so the session answers it.
fn object(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let spec = container::subcommand("object", OBJECT, args.from(0))?;
    let Some(item) = reader.get(args.at(1)) else { return Ok(Reply::Null) };
    Ok(match spec.short_name() {
        "encoding" => Reply::bulk(encoding(item.value(), reader.cluster.level)),
        "refcount" if reader.cluster.level.follows_redis_8_4() => Reply::Integer(1),
        "refcount" => Reply::Integer(owners(item.value())),
        "idletime" => Reply::Integer(0),
        _ => Reply::error(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        ),
    })
}

/// Returns the encoding that Redis would report for the value.
fn encoding(value: Value<'_>, level: FeatureLevel) -> &'static str {
    match value {
        Value::Str(bytes) if parse_i64(bytes.as_bytes()).is_some() => "int",
        Value::Str(bytes) if bytes.len() <= EMBEDDED_BYTES_MAX => "embstr",
        Value::Str(_) => "raw",
        Value::Collection(Collection::List(list))
            if level.follows_redis_8_4() && list.fits_listpack() =>
        {
            "listpack"
        }
        Value::Collection(collection) => collection.content().encoding(),
    }
}

fn owners(value: Value<'_>) -> i64 {
    match value {
        Value::Str(bytes) => match parse_i64(bytes.as_bytes()) {
            Some(0..SHARED_INTEGERS) => SHARED_OWNERS,
            _ => 1,
        },
        Value::Collection(_) => 1,
    }
}

/// `MEMORY USAGE key [SAMPLES count]`. The size of the whole value is known without a sample.
fn memory(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    container::subcommand("memory", MEMORY, args.from(0))?;
    let mut options = args.from(2).iter();
    while let Some(option) = options.next() {
        let (b"SAMPLES", Some(count)) = (upper(option, &mut [0; 16]), options.next()) else {
            return Err(SYNTAX);
        };
        if integer(count)? < 0 {
            return Err(SYNTAX);
        }
    }
    let bytes = reader.get(args.at(1)).map(|item| item.memory_bytes(reader.cluster.level));
    Ok(bytes.map_or(Reply::Null, number::reply))
}
