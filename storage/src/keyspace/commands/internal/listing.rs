//! The internal command behind `GET /kv`: one page of keys in byte order.
//!
//! With the [ordered index](crate::keyspace::db::ordered), a page costs O(log n + page). Without
//! it, the command scans all keys and gives the same reply.

use std::collections::BTreeMap;

use super::http::{map, shown};
use super::tree::{self, TreeOptions};
use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::number::{self, parse_u64};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::users::selector::{literal_prefix, matches};

/// `http.list prefix after limit pattern...`. `after` is empty, or `>` and a key.
///
/// `http.list prefix start options` is a [`tree`] listing. It shares the ID so that it needs no
/// feature level: an older leader answers it with an error, but cannot decode an unknown ID.
pub(crate) const SPECS: &[Spec] = &[Spec::read(131, "http.list", -4, list)
    .with(&[F::INTERNAL, F::HEAVY])
    .needs(Needs::Listing(PATTERNS))
    .lists_matching_keys()
    .uses_key_order()];

/// The first argument that is a pattern. Without any, all keys are listed.
const PATTERNS: usize = 3;

/// The most items on one page.
pub const PAGE_ITEMS_MAX: usize = 1000;
/// A page ends after the item with which its keys and values reach this size.
pub const PAGE_BYTES: usize = 8 << 20;

fn list(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (prefix, after) = (args.at(0), args.at(1).strip_prefix(b">"));
    if let Some(options) = TreeOptions::from_arg(args.at(2)) {
        let ranges = ranges(prefix, &options.permitted);
        return tree::list(reader, prefix, args.at(1), &ranges, &options);
    }
    let limit = parse_u64(args.at(2)).ok_or(Reply::error("ERR malformed limit"))?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX).clamp(1, PAGE_ITEMS_MAX);
    let patterns = args.from(PATTERNS);
    let is_permitted =
        |key: &[u8]| patterns.is_empty() || patterns.iter().any(|pattern| matches(pattern, key));
    // One more item than fits tells whether a next page exists.
    let found: Vec<&Item> = if let Some(index) = reader.tables.get(reader.db).ordered_keys() {
        let ranges = ranges(prefix, patterns).into_iter();
        let keys = ranges.flat_map(|prefix| index.range(prefix, after));
        keys.filter(|key| is_permitted(key))
            .filter_map(|key| reader.get(key))
            .take(limit + 1)
            .collect()
    } else {
        let items = reader.store.iter().filter(|item| {
            item.key().starts_with(prefix)
                && after.is_none_or(|after| item.key() > after)
                && item.is_live(reader.expiry_time)
                && is_permitted(item.key())
        });
        smallest(items, limit + 1)
    };
    let mut found = found.into_iter().peekable();
    let (mut items, mut bytes) = (Vec::new(), 0);
    while let Some(item) = found.next_if(|_| items.len() < limit && bytes < PAGE_BYTES) {
        bytes += item.key().len() + item.value().as_str().map_or(0, |value| value.as_bytes().len());
        items.push(shown(reader, item));
    }
    Ok(map([
        ("items", Reply::Array(items)),
        ("next", found.next().map_or(Reply::Null, |item| Reply::Bulk(item.key_bytes()))),
        ("revision", number::reply(reader.applied)),
    ]))
}

/// Returns disjoint prefixes, in order, that cover every key that has `prefix` and may match a
/// pattern. So a user with few permitted keys does not visit all the others.
fn ranges<'a>(prefix: &'a [u8], patterns: &[&'a [u8]]) -> Vec<&'a [u8]> {
    if patterns.is_empty() {
        return vec![prefix];
    }
    let narrower = |literal: &'a [u8]| match prefix.starts_with(literal) {
        true => Some(prefix),
        false => literal.starts_with(prefix).then_some(literal),
    };
    let mut ranges: Vec<_> =
        patterns.iter().filter_map(|it| narrower(literal_prefix(it))).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|later, kept| later.starts_with(kept));
    ranges
}

/// Returns the `count` items with the smallest keys, in order.
fn smallest<'a>(items: impl Iterator<Item = &'a Item>, count: usize) -> Vec<&'a Item> {
    let mut kept = BTreeMap::new();
    for item in items {
        if kept.len() < count || kept.last_key_value().is_some_and(|(last, _)| item.key() < *last) {
            kept.insert(item.key(), item);
        }
        if kept.len() > count {
            kept.pop_last();
        }
    }
    kept.into_values().collect()
}
