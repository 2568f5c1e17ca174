//! Counters: INCR, DECR, INCRBY, DECRBY and INCRBYFLOAT.

use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::float::{Extended, extended};
use crate::keyspace::primitives::number::integer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at};

pub(super) fn incr(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    add(writer, args.at(0), 1)
}

pub(super) fn decr(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    add(writer, args.at(0), -1)
}

pub(super) fn incrby(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    add(writer, args.at(0), increment(args.from(0))?)
}

pub(super) fn decrby(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    add(writer, args.at(0), decrement(args.from(0))?)
}

pub(super) fn increment(args: &[&[u8]]) -> Result<i64, Reply> {
    integer(at(args, 1))
}

/// Parses the argument of DECRBY, and negates it.
pub(super) fn decrement(args: &[&[u8]]) -> Result<i64, Reply> {
    increment(args)?.checked_neg().ok_or(Reply::error("ERR decrement would overflow"))
}

fn add(writer: &mut Writer<'_>, key: &[u8], amount: i64) -> Result<Reply, Reply> {
    let (old, deadline) = match writer.get(key) {
        Some(item) => (integer(item.value().as_str()?.as_bytes())?, item.stored_deadline()),
        None => (0, None),
    };
    let overflow = || Reply::error("ERR increment or decrement would overflow");
    let new = old.checked_add(amount).ok_or_else(overflow)?;
    writer.put(key, decimal(new, &mut [0; 20]).into(), deadline);
    writer.notify(EventClasses::STRING, "incrby", key);
    Ok(Reply::Integer(new))
}

/// Formats an integer without allocating. The buffer fits `i64::MIN`.
fn decimal(number: i64, buffer: &mut [u8; 20]) -> &[u8] {
    let (mut rest, mut start) = (number.unsigned_abs(), buffer.len());
    while rest > 0 || start == buffer.len() {
        start -= 1;
        buffer[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    buffer[start - 1] = b'-';
    &buffer[start - usize::from(number < 0)..]
}

pub(super) fn incrbyfloat(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let old =
        writer.string(args.at(0))?.map_or(Ok(Extended::ZERO), |text| extended(text.as_bytes()))?;
    let amount = extended(args.at(1))?;
    let infinite = Reply::error("ERR increment would produce NaN or Infinity");
    let new = old.add(&amount).ok_or(infinite)?.to_string();
    writer.put_keeping_deadline(args.at(0), new.as_bytes().into());
    writer.notify(EventClasses::STRING, "incrbyfloat", args.at(0));
    Ok(Reply::bulk(new))
}
