//! The decoder of RESTORE below feature level 4, for the [encodings](super::value) of Redis 7.0.
//!
//! Old log entries replay through it, so the payloads that it accepts and refuses must not change.

mod stream;

use bytes::Bytes;

use super::decode::types::StreamForm;
use super::encoding::{Input, bad_data};
use super::intset::Intset;
use super::listpack::{Entry, Listpack, Packed};
use super::value::{
    HASH, INTSET, LIST, LIST_OF_NODES, NODE_ELEMENT, NODE_LISTPACK, SET, STRING, ZSET,
};
use super::ziplist::{Ziplist, Zipmap};
use crate::keyspace::db::scratch::{self, SORTED};
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::{Reply, TOO_LONG};
use crate::keyspace::values::collection::{Collection, Kind};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::list::List;
use crate::keyspace::values::set::Set;
use crate::keyspace::values::value::Owned;
use crate::keyspace::values::zset::{self, Zset};

const ZSET_OF_TEXTS: u8 = 3;
const HASH_ZIPMAP: u8 = 9;
const LIST_ZIPLIST: u8 = 10;
const ZSET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const STREAM: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const ZSET_LISTPACK: u8 = 17;
const STREAM_WITH_COUNTERS: u8 = 19;

/// Reads the type and the value.
pub(crate) fn read(input: &mut Input<'_>) -> Result<Owned, Reply> {
    let collection = match input.byte()? {
        STRING => {
            let string = input.string()?;
            if string.len() > input.value_bytes_max() {
                return Err(TOO_LONG);
            }
            return Ok(Owned::Str(Bytes::copy_from_slice(&string).into()));
        }
        LIST => not_empty(read_list(input)?)?,
        LIST_ZIPLIST => not_empty(read_ziplists(input, 1)?)?,
        LIST_OF_ZIPLISTS => {
            let count = input.length()?;
            not_empty(read_ziplists(input, count)?)?
        }
        LIST_OF_NODES => not_empty(read_nodes(input)?)?,
        SET => not_empty(read_set(input)?)?,
        INTSET => not_empty(read_intset(&input.string()?)?)?,
        HASH => not_empty(read_hash(input)?)?,
        HASH_ZIPMAP => not_empty(hash_of(Zipmap::new(&input.string()?)?, input.budget)?)?,
        HASH_ZIPLIST => not_empty(hash_of(Ziplist::new(&input.string()?)?, input.budget)?)?,
        HASH_LISTPACK => not_empty(hash_of(Listpack::unpadded(&input.string()?)?, input.budget)?)?,
        ZSET_OF_TEXTS => not_empty(read_zset(input, read_score_text)?)?,
        ZSET => {
            let score = |input: &mut Input<'_>| input.array().map(f64::from_le_bytes);
            not_empty(read_zset(input, score)?)?
        }
        ZSET_ZIPLIST => not_empty(zset_of_pairs(Ziplist::new(&input.string()?)?, input.budget)?)?,
        ZSET_LISTPACK => {
            not_empty(zset_of_pairs(Listpack::unpadded(&input.string()?)?, input.budget)?)?
        }
        STREAM => stream::read(input, StreamForm::Original)?.into_collection(),
        STREAM_WITH_COUNTERS => stream::read(input, StreamForm::Counters)?.into_collection(),
        _ => return Err(bad_data()),
    };
    Ok(Owned::Collection(collection))
}

fn not_empty<T: Kind>(value: T) -> Result<Collection, Reply> {
    if value.len() == 0 { Err(bad_data()) } else { Ok(value.into_collection()) }
}

fn read_list(input: &mut Input<'_>) -> Result<List, Reply> {
    (0..input.length()?).map(|_| input.string()).collect()
}

fn read_ziplists(input: &mut Input<'_>, count: u64) -> Result<List, Reply> {
    let mut list = List::default();
    for _ in 0..count {
        append_all(&mut list, Ziplist::new(&input.string()?)?, input.budget)?;
    }
    Ok(list)
}

fn append_all<'a>(
    list: &mut List,
    mut entries: impl Packed<'a>,
    budget: usize,
) -> Result<(), Reply> {
    while let Some(element) = entries.next()? {
        list.append(&element.text());
        scratch::check(list.footprint(), budget)?;
    }
    Ok(())
}

fn read_nodes(input: &mut Input<'_>) -> Result<List, Reply> {
    let mut list = List::default();
    for _ in 0..input.length()? {
        let kind = input.length()?;
        let node = input.string()?;
        match kind {
            NODE_ELEMENT => list.append(&node),
            NODE_LISTPACK => append_all(&mut list, Listpack::unpadded(&node)?, input.budget)?,
            _ => return Err(bad_data()),
        }
    }
    Ok(list)
}

fn read_set(input: &mut Input<'_>) -> Result<Set, Reply> {
    let mut set = Set::default();
    for _ in 0..input.length()? {
        if !set.add(&input.string()?) {
            return Err(bad_data());
        }
    }
    Ok(set)
}

fn read_intset(bytes: &[u8]) -> Result<Set, Reply> {
    let (mut numbers, mut set) = (Intset::new(bytes)?, Set::default());
    while let Some(number) = numbers.next()? {
        set.add(&number.text());
    }
    Ok(set)
}

fn read_hash(input: &mut Input<'_>) -> Result<Hash, Reply> {
    let mut hash = Hash::default();
    for _ in 0..input.length()? {
        let field = input.string()?;
        if !hash.set(&field, &input.string()?) {
            return Err(bad_data());
        }
    }
    Ok(hash)
}

fn hash_of<'a>(mut entries: impl Packed<'a>, budget: usize) -> Result<Hash, Reply> {
    let mut hash = Hash::default();
    while let Some(field) = entries.next()? {
        scratch::check(hash.footprint(), budget)?;
        if !hash.set(&field.text(), &entries.expect()?.text()) {
            return Err(bad_data());
        }
    }
    Ok(hash)
}

fn read_zset(
    input: &mut Input<'_>,
    score: impl Fn(&mut Input<'_>) -> Result<f64, Reply>,
) -> Result<Zset, Reply> {
    let mut members = Vec::new();
    for _ in 0..input.length()? {
        let name = input.string()?;
        members.push((score(input)?, name));
        scratch::check(members.len() * SORTED, input.budget)?;
    }
    zset_of(members)
}

fn read_score_text(input: &mut Input<'_>) -> Result<f64, Reply> {
    match input.byte()? {
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        length => double::parse(input.bytes(length.into())?).ok_or_else(bad_data),
    }
}

fn zset_of_pairs<'a>(mut entries: impl Packed<'a>, budget: usize) -> Result<Zset, Reply> {
    let mut members = Vec::new();
    while let Some(name) = entries.next()? {
        let score = match entries.expect()? {
            Entry::Number(score) => score as f64,
            Entry::String(text) => double::parse(text).ok_or_else(bad_data)?,
        };
        members.push((score, name.text()));
        scratch::check(members.len() * SORTED, budget)?;
    }
    zset_of(members)
}

/// Builds a sorted set. Fails on a duplicate member.
fn zset_of<N: AsRef<[u8]>>(mut members: Vec<(f64, N)>) -> Result<Zset, Reply> {
    if members.iter().any(|(score, _)| score.is_nan()) {
        return Err(bad_data());
    }
    let mut names: Vec<&[u8]> = members.iter().map(|(_, name)| name.as_ref()).collect();
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(bad_data());
    }
    members.sort_unstable_by(|a, b| zset::compare((a.0, a.1.as_ref()), (b.0, b.1.as_ref())));
    Ok(Zset::from_ordered(members))
}
