//! Internal commands of the HTTP API: put, get and delete, one per request.
//!
//! A key's version is the index of the log entry that last wrote its value. A key that is deleted
//! and later recreated gets a higher version, so comparing versions is enough for compare-and-set.

use super::versions::Versions;
use crate::keyspace::commands::events;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::number::{self, parse_u64};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::values::value::Value;

/// The commands that only the HTTP frontend calls.
pub(crate) const SPECS: &[Spec] = &[
    Spec::write_key(128, "http.put", 5, put_command)
        .internal(Needs::Command("set"))
        .grows(Growth::Arguments)
        .gated(|args| Versions::required_level(at(args, 3)))
        .dry_run_if(|args| !at(args, 3).is_empty()),
    Spec::read_key(129, "http.get", 2, get_command)
        .internal(Needs::Command("get"))
        .null_if_missing(),
    Spec::write_key(130, "http.delete", 3, delete_command)
        .internal(Needs::Command("del"))
        .gated(|args| Versions::required_level(at(args, 1)))
        .dry_run_if(ANY),
];

pub(super) fn map<const N: usize>(fields: [(&'static str, Reply); N]) -> Reply {
    Reply::Map(fields.map(|(name, value)| (Reply::Simple(name), value)).into())
}

fn put_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, value, ttl_ms) = (args.at(0), args.at(1), args.at(2));
    check(writer, key, args.at(3))?;
    let deadline = deadline(writer, ttl_ms)?;
    events::set(writer, key, value, deadline);
    Ok(map([("version", number::reply(writer.index))]))
}

/// Returns the deadline for a TTL argument, which is empty for none.
pub(super) fn deadline(writer: &Writer<'_>, ttl_ms: &[u8]) -> Result<Option<Deadline>, Reply> {
    if ttl_ms.is_empty() {
        return Ok(None);
    }
    parse_u64(ttl_ms)
        .and_then(|ttl_ms| writer.now.checked_add(ttl_ms))
        .filter(|deadline| i64::try_from(*deadline).is_ok())
        .map(|deadline| Some(Deadline::relative(deadline)))
        .ok_or(Reply::error("INVALIDTTL the deadline is out of range"))
}

fn delete_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    check(writer, args.at(0), args.at(1))?;
    let version = events::delete(writer, args.at(0)).map(|item| writer.reader().version(&item));
    Ok(map([
        ("deleted", Reply::Integer(i64::from(version.is_some()))),
        ("version", number::reply(version.unwrap_or(0))),
    ]))
}

/// Fails with the key's version, which is zero for a missing key, if a condition does not hold.
pub(super) fn check(writer: &Writer<'_>, key: &[u8], condition: &[u8]) -> Result<(), Reply> {
    if condition.is_empty() {
        return Ok(());
    }
    let versions = Versions::from_arg(condition).ok_or(Reply::error("ERR malformed condition"))?;
    let current = writer.get(key).map_or(0, |item| writer.reader().version(item));
    if versions.contains(current) {
        return Ok(());
    }
    Err(Reply::error(format!("PRECONDITION {current}")))
}

fn get_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(reader.get(args.at(0)).map_or(Reply::Null, |item| shown(reader, item)))
}

pub(super) fn shown(reader: &Reader<'_>, item: &Item) -> Reply {
    let value = match item.value() {
        Value::Str(bytes) => Reply::Bulk(bytes.to_bytes()),
        Value::Collection(_) => Reply::Null,
    };
    shown_with(reader, item, value)
}

pub(super) fn shown_with(reader: &Reader<'_>, item: &Item, value: Reply) -> Reply {
    let ttl_ms = item.deadline().map_or(Reply::Null, |at| number::reply(reader.left(at)));
    map([
        ("key", Reply::Bulk(item.key_bytes())),
        ("type", Reply::Simple(item.value().type_name())),
        ("value", value),
        ("version", number::reply(reader.version(item))),
        ("ttl_ms", ttl_ms),
    ])
}
