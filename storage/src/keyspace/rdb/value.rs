//! RDB value encodings by type byte, and the encoder for DUMP. Streams are in [`stream`].
//!
//! ```text
//! 0  string    string
//! 1  list      length | string*
//! 2  set       length | string*
//! 3  sorted set  length | (string | score as text, its length u8: 253 NaN, 254 inf, 255 -inf)*
//! 4  hash      length | (string | string)*
//! 5  sorted set  length | (string | score f64)*
//! 7  JSON document  module ID | 5 | string: its text | 0
//! 9  hash      string: a zipmap
//! 10 list      string: a ziplist of elements
//! 11 set       string: bytes of a number u32 | length u32 | number*
//! 12 sorted set, 13 hash  string: a ziplist of pairs
//! 14 list      length | string*: ziplists of elements
//! 16 hash, 17 sorted set  string: a listpack of pairs
//! 18 list      length | (1 | string: an element  ·  2 | string: a listpack of elements)*
//! 15, 19 stream
//! 24 hash      earliest deadline u64 | length | (0, or deadline - earliest + 1 | string | string)*
//! ```
//!
//! [`decode`](super::decode) lists the other encodings that are newer than Redis 7.0.

use super::encoding::{put_length, put_string};
use super::listpack::{self, Builder};
use super::stream;
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::json::text::to_text;
use crate::keyspace::values::list::List;
use crate::keyspace::values::set::{Member, Set};
use crate::keyspace::values::value::Value;

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const HASH: u8 = 4;
pub(super) const ZSET: u8 = 5;
pub(super) const MODULE: u8 = 7;
pub(super) const INTSET: u8 = 11;
pub(super) const LIST_OF_NODES: u8 = 18;
pub(super) const HASH_WITH_DEADLINES: u8 = 24;

/// The latest deadline of a field that Redis loads. Valkey allows later ones.
pub(super) const FIELD_DEADLINE_MAX: u64 = (1 << 48) - 1;

/// `ReJSON-RL` in encoding version 3, which RedisJSON and valkey-json both read.
pub(super) const DOCUMENT_MODULE_ID: u64 = 0x45e2_5238_df91_2c03;
/// The tags of the items in a module's value.
pub(super) const MODULE_END: u64 = 0;
pub(super) const MODULE_STRING: u64 = 5;

/// The kinds of nodes of a list.
pub(super) const NODE_ELEMENT: u64 = 1;
pub(super) const NODE_LISTPACK: u64 = 2;
/// A list's listpack is full at this size: Redis' `list-max-listpack-size`.
const NODE_BYTES: usize = 8 << 10;

/// Writes the type and the value, without hash fields that have expired at `expiry_time`.
pub(super) fn put(output: &mut Vec<u8>, value: Value<'_>, expiry_time: u64, clamps_counters: bool) {
    match value {
        Value::Str(string) => {
            output.push(STRING);
            put_string(output, string.as_bytes());
        }
        Value::Collection(Collection::List(list)) => put_list(output, list),
        Value::Collection(Collection::Set(set)) => put_set(output, set),
        Value::Collection(Collection::Zset(zset)) => {
            output.push(ZSET);
            put_length(output, zset.len() as u64);
            // Descending order, as in Redis.
            for member in zset.iter_back(0..zset.len()) {
                put_string(output, member.name());
                output.extend(member.score().to_le_bytes());
            }
        }
        Value::Collection(Collection::Hash(hash)) => put_hash(output, hash, expiry_time),
        Value::Collection(Collection::Stream(stream)) => {
            stream::put(output, stream, clamps_counters)
        }
        Value::Collection(Collection::Document(document)) => {
            output.push(MODULE);
            put_length(output, DOCUMENT_MODULE_ID);
            put_length(output, MODULE_STRING);
            put_string(output, &to_text(document.root()));
            put_length(output, MODULE_END);
        }
    }
}

fn put_hash(output: &mut Vec<u8>, hash: &Hash, expiry_time: u64) {
    let live = hash.live(expiry_time);
    let earliest =
        hash.next_deadline().and_then(|_| live.iter().filter_map(|it| it.deadline()).min());
    let earliest = earliest.map(|earliest| earliest.min(FIELD_DEADLINE_MAX));
    output.push(if earliest.is_some() { HASH_WITH_DEADLINES } else { HASH });
    output.extend(earliest.iter().flat_map(|earliest| earliest.to_le_bytes()));
    put_length(output, live.len() as u64);
    for field in live.iter() {
        if let Some(earliest) = earliest {
            let relative = |deadline: u64| deadline.min(FIELD_DEADLINE_MAX) - earliest + 1;
            put_length(output, field.deadline().map_or(0, relative));
        }
        put_string(output, field.name());
        put_string(output, field.value());
    }
}

fn put_list(output: &mut Vec<u8>, list: &List) {
    let (mut nodes, mut count) = (Vec::new(), 0);
    let mut put_node = |kind, bytes: &[u8]| {
        put_length(&mut nodes, kind);
        put_string(&mut nodes, bytes);
        count += 1;
    };
    let mut node = Builder::default();
    for element in list.iter_from(0) {
        let element = element.as_bytes();
        if !node.is_empty() && node.size() + element.len() > NODE_BYTES {
            put_node(NODE_LISTPACK, &std::mem::take(&mut node).finish());
        }
        if listpack::is_portable(element) {
            node.push(element);
        } else {
            put_node(NODE_ELEMENT, element);
        }
    }
    if !node.is_empty() {
        put_node(NODE_LISTPACK, &node.finish());
    }
    output.push(LIST_OF_NODES);
    put_length(output, count);
    output.append(&mut nodes);
}

fn put_set(output: &mut Vec<u8>, set: &Set) {
    let mut numbers = Vec::with_capacity(set.len());
    for member in set.iter_from(0) {
        let Member::Integer(number) = member else {
            output.push(SET);
            put_length(output, set.len() as u64);
            return set.iter_from(0).for_each(|member| put_string(output, &member.name()));
        };
        numbers.push(number);
    }
    let fits = |number: &i64, bits: u32| (number >> (bits - 1)) == number >> 63;
    let width = [2, 4, 8].into_iter().find(|width| numbers.iter().all(|one| fits(one, 8 * width)));
    let width = width.expect("a number has 64 bits");
    let mut all = Vec::new();
    all.extend(width.to_le_bytes());
    all.extend((numbers.len() as u32).to_le_bytes());
    for number in numbers {
        all.extend_from_slice(&number.to_le_bytes()[..width as usize]);
    }
    output.push(INTSET);
    put_string(output, &all);
}
