//! String commands: all specs, and the simple reads and writes of whole values.

mod bounded;
mod compare;
mod lcs;
mod number;
pub(super) mod range;
mod set;

use super::events;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::{Reply, bulk_or_null, wrong_arity};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::keys::KeySpec;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::work::{WHOLE, edit};
use crate::keyspace::values::value::Str;
use compare::{delex, delifeq, digest};
use lcs::lcs;
use number::{decr, decrby, decrement, incr, incrby, incrbyfloat, increment};
use range::{append, getrange, offset, setrange, strlen};
use set::{PSETEX, SETEX, getex, msetex, set, validate_getex, validate_set};

pub(super) const SPECS: &[Spec] = &Family::new("string", &[F::CAT_STRING]).of([
    Spec::write_key(1, "set", -3, set)
        .with(&[F::DENYOOM])
        .key_flags(&["RW access update variable_flags"])
        .key_flags_by(set::key_flags)
        .key_notes("With `GET` the old string is read")
        .returns_string_if(set::has_get_option)
        .reports_misses_if(set::has_get_option)
        .since("1.0.0")
        .validated_by(validate_set)
        .dry_run_if(set::has_condition),
    Spec::read_key(2, "get", 2, get)
        .null_if_missing()
        .with(&[F::FAST])
        .returns_string_if(ANY)
        .since("1.0.0"),
    Spec::write_key(3, "getdel", 2, getdel)
        .takes()
        .with(&[F::FAST])
        .returns_string_if(ANY)
        .reports_misses_if(ANY)
        .since("6.2.0"),
    Spec::write_key(4, "getex", -2, getex)
        .with(&[F::FAST])
        .key_flags(&["RW access update"])
        .key_notes("Changes the TTL but not the value")
        .returns_string_if(ANY)
        .reports_misses_if(ANY)
        .since("6.2.0")
        .validated_by(validate_getex)
        .reads_as(2, |args| args.len() == 1)
        .dry_run_if(ANY),
    Spec::write_key(5, "getset", 3, getset)
        .updates()
        .returns_string_if(ANY)
        .reports_misses_if(ANY)
        .since("1.0.0"),
    Spec::write_key(6, "setnx", 3, setnx)
        .with(&[F::DENYOOM, F::FAST])
        .key_flags(&["OW insert"])
        .since("1.0.0")
        .dry_run_if(ANY),
    Spec::write_key(7, "setex", 4, |writer, args| SETEX.apply(writer, args))
        .with(&[F::DENYOOM])
        .key_flags(&["OW update"])
        .since("2.0.0")
        .validated_by(|args| SETEX.validate(args)),
    Spec::write_key(8, "psetex", 4, |writer, args| PSETEX.apply(writer, args))
        .with(&[F::DENYOOM])
        .key_flags(&["OW update"])
        .since("2.6.0")
        .validated_by(|args| PSETEX.validate(args)),
    Spec::read(9, "mget", -2, mget)
        .demand(demand::COPY_EACH)
        .with(&[F::FAST])
        .keys_at(1, -1, 1)
        .returns_string_if(ANY)
        .since("1.0.0")
        .tips(&["request_policy:multi_shard"]),
    Spec::write(10, "mset", -3, mset)
        .with(&[F::DENYOOM])
        .keys_at(1, -1, 2)
        .key_flags(&["OW update"])
        .since("1.0.1")
        .validated_by(|args| pairs(args, "mset").map(drop))
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"]),
    Spec::write(11, "msetnx", -3, msetnx)
        .with(&[F::DENYOOM])
        .keys_at(1, -1, 2)
        .key_flags(&["OW insert"])
        .since("1.0.1")
        .validated_by(|args| pairs(args, "msetnx").map(drop))
        .dry_run_if(ANY),
    Spec::write_key(12, "append", 3, append)
        .inserts()
        .work(|args, elements| edit(elements, at(args, 1).len()))
        .edits_string(|args, len| len.saturating_add(at(args, 1).len()))
        .copies_value()
        .since("2.0.0"),
    Spec::read_key(13, "strlen", 2, strlen).with(&[F::FAST]).key_flags(&["RO"]).since("2.2.0"),
    Spec::read_key(14, "getrange", 4, getrange)
        .returns_string_if(ANY)
        .returns_slice()
        .since("2.4.0"),
    Spec::read_key(15, "substr", 4, getrange).returns_string_if(ANY).returns_slice().since("1.0.0"),
    Spec::write_key(16, "setrange", 4, setrange)
        .with(&[F::DENYOOM])
        .grows(Growth::Offset)
        .work(|args, elements| edit(elements, offset(args).unwrap_or(0)))
        .edits_string(|args, _| offset(args).unwrap_or(0).saturating_add(at(args, 2).len()))
        .since("2.2.0")
        .validated_by(|args| offset(args).map(drop)),
    Spec::write_key(17, "incr", 2, incr).updates().since("1.0.0"),
    Spec::write_key(18, "decr", 2, decr).updates().since("1.0.0"),
    Spec::write_key(19, "incrby", 3, incrby)
        .updates()
        .since("1.0.0")
        .validated_by(|args| increment(args).map(drop)),
    Spec::write_key(20, "decrby", 3, decrby)
        .updates()
        .since("1.0.0")
        .validated_by(|args| decrement(args).map(drop)),
    Spec::write_key(21, "incrbyfloat", 3, incrbyfloat).updates().since("2.6.0"),
    Spec::write_key(27, "increx", -2, bounded::increx)
        .updates()
        .since("8.8.0")
        .validated_by(bounded::validate)
        .dry_run_if(bounded::has_bound)
        .gated(|_| FeatureLevel::V6),
    Spec::read(22, "lcs", -3, lcs)
        .demand(Demand::Estimated(lcs::cost))
        .with(&[F::HEAVY])
        .counted_by(lcs::work)
        .keys_at(1, 2, 1)
        .since("7.0.0"),
    Spec::write_key(23, "delifeq", 3, delifeq).takes().with(&[F::FAST]).since("9.0.0"),
    Spec::write_key(24, "delex", -2, delex)
        .with(&[F::FAST])
        .key_flags(&["RW delete variable_flags"])
        .key_flags_by(|args| if args.len() == 1 { "RM delete" } else { "RW access delete" })
        .since("8.4.0")
        .reports_misses_if(|args| args.len() > 1)
        .validated_by(compare::validate_delex)
        .dry_run_if(ANY),
    Spec::write(25, "msetex", -4, msetex)
        .with(&[F::DENYOOM])
        .more_keys(&[KeySpec::counted(1, "OW update")])
        .counts_pairs()
        .since("8.4.0")
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .validated_by(set::validate_msetex)
        .dry_run_if(set::has_condition)
        .gated(|_| FeatureLevel::V4),
    Spec::read_key(26, "digest", 2, digest)
        .null_if_missing()
        .with(&[F::FAST])
        .work(WHOLE)
        .since("8.4.0")
        .gated(|_| FeatureLevel::V4),
]);

fn get(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(bulk_or_null(reader.string(args.at(0))?.map(Str::to_bytes)))
}

/// A key that is missing or of another type is null: MGET never fails.
fn mget(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let value = |key: &&[u8]| bulk_or_null(reader.string(key).ok().flatten().map(Str::to_bytes));
    Ok(Reply::Array(args.from(0).iter().map(value).collect()))
}

fn getdel(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let value = writer.string(args.at(0))?.map(Str::to_bytes);
    if value.is_some() {
        events::delete(writer, args.at(0));
    }
    Ok(bulk_or_null(value))
}

fn getset(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let old = writer.string(args.at(0))?.map(Str::to_bytes);
    events::set(writer, args.at(0), args.at(1), None);
    Ok(bulk_or_null(old))
}

fn setnx(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    if writer.get(args.at(0)).is_some() {
        return Ok(Reply::Integer(0));
    }
    events::set(writer, args.at(0), args.at(1), None);
    Ok(Reply::Integer(1))
}

fn mset(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    put_pairs(writer, pairs(args.from(0), "mset")?);
    Ok(Reply::Ok)
}

fn msetnx(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let pairs = pairs(args.from(0), "msetnx")?;
    if pairs.iter().any(|[key, _]| writer.get(key).is_some()) {
        return Ok(Reply::Integer(0));
    }
    put_pairs(writer, pairs);
    Ok(Reply::Integer(1))
}

/// Returns the arguments as keys and values.
fn pairs<'s, 'a>(args: &'s [&'a [u8]], command: &str) -> Result<&'s [[&'a [u8]; 2]], Reply> {
    match args.as_chunks::<2>() {
        (pairs, []) => Ok(pairs),
        _ => Err(wrong_arity(command)),
    }
}

fn put_pairs(writer: &mut Writer<'_>, pairs: &[[&[u8]; 2]]) {
    for [key, value] in pairs {
        events::set(writer, key, value, None);
    }
}
