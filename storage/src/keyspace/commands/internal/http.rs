//! Internal commands of the HTTP API: put, get, delete and list, one per request.
//!
//! A key's version is the index of the log entry that last wrote its value. A key that is deleted
//! and later recreated gets a higher version, so comparing versions is enough for compare-and-set.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::versions::Versions;
use crate::keyspace::commands::events;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::{self, parse_u64};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::users::selector::matches;
use crate::keyspace::values::value::Value;
use crate::types::Index;

/// The commands that only the HTTP frontend calls.
pub(crate) const SPECS: &[Spec] = &[
    Spec::write(128, "http.put", 5, put_command)
        .with(&[F::INTERNAL])
        .needs(Needs::Command("set"))
        .grows(Growth::Arguments)
        .keys_at(1, 1, 1)
        .gated(|args| Versions::required_level(at(args, 3)))
        .dry_run_if(|args| !at(args, 3).is_empty()),
    Spec::read(129, "http.get", 2, get_command)
        .with(&[F::INTERNAL])
        .needs(Needs::Command("get"))
        .null_if_missing()
        .keys_at(1, 1, 1),
    Spec::write(130, "http.delete", 3, delete_command)
        .with(&[F::INTERNAL])
        .needs(Needs::Command("del"))
        .keys_at(1, 1, 1)
        .gated(|args| Versions::required_level(at(args, 1)))
        .dry_run_if(ANY),
    Spec::read(131, "http.list", -4, list_command)
        .with(&[F::INTERNAL, F::HEAVY])
        .needs(Needs::Listing(LIST_PATTERNS)),
];

/// The first argument of `http.list` that is a pattern. Without any, all keys are listed.
const LIST_PATTERNS: usize = 3;

/// The most items on one page.
pub const PAGE_ITEMS_MAX: usize = 1000;
/// A page ends behind the item with which keys and values reach this size.
pub const PAGE_BYTES: usize = 8 << 20;

/// What must hold for a write to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Nothing.
    None,
    /// The key must not exist: `If-None-Match: *`.
    Absent,
    /// The key must exist: `If-Match: *`.
    Present,
    /// The key must have this version: `If-Match: "7"`.
    Version(Index),
}

impl From<Condition> for Versions {
    fn from(condition: Condition) -> Self {
        match condition {
            Condition::None => Self::NoneOf(Vec::new()),
            Condition::Absent => Self::OneOf(vec![0]),
            Condition::Present => Self::NoneOf(vec![0]),
            Condition::Version(version) => Self::exactly(version),
        }
    }
}

fn map<const N: usize>(fields: [(&'static str, Reply); N]) -> Reply {
    Reply::Map(fields.map(|(name, value)| (Reply::Simple(name), value)).into())
}

fn put_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, value, ttl_ms) = (args.at(0), args.at(1), args.at(2));
    check(writer, key, args.at(3))?;
    let deadline = match ttl_ms {
        b"" => None,
        ttl_ms => Some(
            parse_u64(ttl_ms)
                .and_then(|ttl_ms| writer.now.checked_add(ttl_ms))
                .filter(|deadline| i64::try_from(*deadline).is_ok())
                .ok_or(Reply::error("INVALIDTTL the deadline is out of range"))?,
        ),
    };
    events::set(writer, key, value, deadline);
    Ok(map([("version", number::reply(writer.index))]))
}

fn delete_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    check(writer, args.at(0), args.at(1))?;
    let version = events::delete(writer, args.at(0)).map(|item| item.version());
    Ok(map([
        ("deleted", Reply::Integer(i64::from(version.is_some()))),
        ("version", number::reply(version.unwrap_or(0))),
    ]))
}

/// Fails with the key's version, which is zero for a missing key, if a condition does not hold.
fn check(writer: &Writer<'_>, key: &[u8], condition: &[u8]) -> Result<(), Reply> {
    if condition.is_empty() {
        return Ok(());
    }
    let versions = Versions::from_arg(condition).ok_or(Reply::error("ERR malformed condition"))?;
    let current = writer.get(key).map_or(0, Item::version);
    if versions.contains(current) {
        return Ok(());
    }
    Err(Reply::error(format!("PRECONDITION {current}")))
}

fn get_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(reader.get(args.at(0)).map_or(Reply::Null, |item| shown(reader, item)))
}

fn shown(reader: &Reader<'_>, item: &Item) -> Reply {
    let value = match item.value() {
        Value::Str(bytes) => Reply::Bulk(bytes.to_bytes()),
        Value::Collection(_) => Reply::Null,
    };
    let ttl_ms = item.deadline().map_or(Reply::Null, |at| number::reply(reader.left(at)));
    map([
        ("key", Reply::Bulk(item.key_bytes())),
        ("type", Reply::Simple(item.value().type_name())),
        ("value", value),
        ("version", number::reply(item.version())),
        ("ttl_ms", ttl_ms),
    ])
}

/// An item that is as great as its key.
struct ByKey<'a>(&'a Item);

impl PartialEq for ByKey<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl Eq for ByKey<'_> {}

impl PartialOrd for ByKey<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ByKey<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key().cmp(other.0.key())
    }
}

/// Walks over all keys with a heap of the least that a page can hold, as they do not lie in the
/// order of their bytes.
fn list_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (prefix, after) = (args.at(0), args.at(1).strip_prefix(b">"));
    let limit = parse_u64(args.at(2)).ok_or(Reply::error("ERR malformed limit"))?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX).clamp(1, PAGE_ITEMS_MAX);
    let patterns = args.from(LIST_PATTERNS);
    let is_wanted = |item: &&Item| {
        item.key().starts_with(prefix)
            && after.is_none_or(|after| item.key() > after)
            && item.is_live(reader.expiry_time)
            && (patterns.is_empty() || patterns.iter().any(|pattern| matches(pattern, item.key())))
    };
    let mut least = BinaryHeap::with_capacity(limit + 1);
    // The least of those that have no room.
    let mut next: Option<ByKey<'_>> = None;
    for item in reader.store.iter().filter(is_wanted) {
        least.push(ByKey(item));
        if least.len() > limit {
            next = next.into_iter().chain(least.pop()).min();
        }
    }
    let mut bytes = 0;
    let mut items = Vec::with_capacity(least.len());
    for ByKey(item) in least.into_sorted_vec() {
        if bytes >= PAGE_BYTES {
            next = Some(ByKey(item));
            break;
        }
        bytes += item.key().len() + item.value().as_str().map_or(0, |value| value.as_bytes().len());
        items.push(shown(reader, item));
    }
    let next = next.map_or(Reply::Null, |ByKey(item)| Reply::Bulk(item.key_bytes()));
    Ok(map([("items", Reply::Array(items)), ("next", next)]))
}
