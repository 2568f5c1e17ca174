//! Bitmap commands: all specs, GETBIT and SETBIT.
//!
//! A bitmap is a string. Bit 0 is the most significant bit of the first byte, and bits past the end
//! read as zero.

mod combine;
mod field;
mod offset;
mod range;

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::parse_i64;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::work::{WHOLE, edit};
use crate::keyspace::values::value::Str;
use combine::{bitop, operator};
use field::{bitfield, bitfield_ro};
use offset::{check_length, checked_place};
use range::{bitcount, bitpos};

pub(super) const SPECS: &[Spec] = &Family::new("bitmap", &[F::CAT_BITMAP]).of([
    Spec::read_key(352, "bitcount", -2, bitcount)
        .work(WHOLE)
        .counted_by(|reader, args| range::work(reader, args.first()?, args.get(1..)?))
        .since("2.6.0"),
    Spec::write_key(353, "bitfield", -2, bitfield)
        .with(&[F::DENYOOM])
        .grows(Growth::Offset)
        .key_flags(&["RW access update variable_flags"])
        .key_flags_by(field::key_flags)
        .key_notes("The key is changed only if a field is written")
        .work(|args, elements| edit(elements, fields_end(args)))
        .edits_string(|args, _| fields_end(args))
        .reports_misses_if(field::only_gets)
        .since("3.2.0")
        .validated_by(|args| field::operations(args).map(drop))
        .reads_as(354, field::only_gets),
    Spec::read_key(354, "bitfield_ro", -2, bitfield_ro).with(&[F::FAST]).since("6.0.0"),
    Spec::write(355, "bitop", -4, bitop)
        .stores_result()
        .keys_at(2, -1, 1)
        .key_flags(&["OW update", "RO access"])
        .since("2.6.0")
        .validated_by(|args| operator(args, FeatureLevel::LATEST).map(drop)),
    Spec::read_key(356, "bitpos", -3, bitpos)
        .work(WHOLE)
        .counted_by(|reader, args| range::work(reader, args.first()?, args.get(2..)?))
        .since("2.8.7"),
    Spec::read_key(357, "getbit", 3, getbit).with(&[F::FAST]).since("2.2.0"),
    Spec::write_key(358, "setbit", 4, setbit)
        .with(&[F::DENYOOM])
        .grows(Growth::Offset)
        .key_flags(&["RW access update"])
        .work(|args, elements| edit(elements, new_bit(args).map_or(0, |(place, _)| place / 8)))
        .edits_string(|args, _| new_bit(args).map_or(0, |(place, _)| place / 8 + 1))
        .since("2.2.0")
        .validated_by(|args| new_bit(args).map(drop)),
]);

/// Returns the length that a string needs for the fields that BITFIELD writes.
fn fields_end(args: &[&[u8]]) -> usize {
    field::operations(args).map_or(0, |all| field::reach(&all))
}

fn getbit(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let place = checked_place(parse_i64(args.at(1)))?;
    let byte = reader.string(args.at(0))?.and_then(|string| byte_at(string, place));
    let is_set = byte.is_some_and(|byte| byte & mask(place) != 0);
    Ok(Reply::Integer(is_set.into()))
}

/// Parses the offset and the value of SETBIT.
fn new_bit(args: &[&[u8]]) -> Result<(usize, bool), Reply> {
    let place = checked_place(parse_i64(at(args, 1)))?;
    match parse_i64(at(args, 2)) {
        Some(bit @ (0 | 1)) => Ok((place, bit == 1)),
        _ => Err(Reply::error("ERR bit is not an integer or out of range")),
    }
}

fn setbit(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (place, is_wanted) = new_bit(args.from(0))?;
    check_length(writer, place / 8 + 1)?;
    let string = writer.string(args.at(0))?;
    let old = string.and_then(|string| byte_at(string, place));
    let was_set = old.is_some_and(|byte| byte & mask(place) != 0);
    if old.is_none() || was_set != is_wanted {
        let old = old.unwrap_or(0);
        let new = if is_wanted { old | mask(place) } else { old & !mask(place) };
        writer.patch_str(args.at(0), |mut string| string.write(place / 8, &[new]));
        writer.notify(EventClasses::STRING, "setbit", args.at(0));
    }
    Ok(Reply::Integer(was_set.into()))
}

/// Returns the byte that holds a bit.
fn byte_at(string: Str<'_>, place: usize) -> Option<u8> {
    string.read(place / 8..place / 8 + 1).first().copied()
}

/// Returns the mask of a bit within its byte.
fn mask(place: usize) -> u8 {
    0x80 >> (place % 8)
}
