//! Compare-and-delete: DELIFEQ and DELEX, typically used to release a lock.
//!
//! DELIFEQ comes from Valkey 9.0. DELEX comes from Redis 8.4; its digest conditions are not
//! supported. Redis 7.0 has neither.

use crate::keyspace::commands::events;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::spec::args::{Args, from, upper};

pub(super) fn delifeq(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    remove_if(writer, args.at(0), |value| value == args.at(1))
}

/// Without a condition the key goes, whatever it holds.
pub(super) fn delex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    match condition(args.from(0))? {
        Some(condition) => remove_if(writer, key, |value| condition.holds(value)).map_err(|_| {
            Reply::error("ERR Key should be of string type if conditions are specified")
        }),
        None => Ok(Reply::Integer(events::delete(writer, key).is_some().into())),
    }
}

/// What DELEX wants a string to be.
pub(super) struct Condition<'a> {
    expected: &'a [u8],
    is_equal: bool,
}

impl Condition<'_> {
    fn holds(&self, value: &[u8]) -> bool {
        (value == self.expected) == self.is_equal
    }
}

/// Reads the condition of DELEX, if there is one.
pub(super) fn condition<'a>(args: &[&'a [u8]]) -> Result<Option<Condition<'a>>, Reply> {
    let (name, expected) = match from(args, 1) {
        [] => return Ok(None),
        [name, expected] => (*name, *expected),
        _ => return Err(wrong_arity("delex")),
    };
    match upper(name, &mut [0; 16]) {
        b"IFEQ" => Ok(Some(Condition { expected, is_equal: true })),
        b"IFNE" => Ok(Some(Condition { expected, is_equal: false })),
        _ => Err(Reply::error("ERR Invalid condition. Use IFEQ or IFNE")),
    }
}

/// Removes a key if its string is as wanted.
fn remove_if(
    writer: &mut Writer<'_>,
    key: &[u8],
    is_wanted: impl FnOnce(&[u8]) -> bool,
) -> Result<Reply, Reply> {
    let is_removed = writer.string(key)?.is_some_and(|string| is_wanted(string.as_bytes()));
    if is_removed {
        events::delete(writer, key);
    }
    Ok(Reply::Integer(is_removed.into()))
}
