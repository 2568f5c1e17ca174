//! Decodes the [stream encodings](crate::keyspace::rdb::stream) of Redis 5.0 and 7.0.

use std::collections::BTreeMap;

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::rdb::decode::node::{NodeDecoder, NodeEntry};
use crate::keyspace::rdb::decode::types::StreamForm;
use crate::keyspace::rdb::encoding::{Input, bad_data};
use crate::keyspace::rdb::listpack::Listpack;
use crate::keyspace::rdb::stream::UNKNOWN;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::group::{Delivery, Group};
use crate::keyspace::values::stream::id::Id;

pub(super) fn read(input: &mut Input<'_>, form: StreamForm) -> Result<Stream, Reply> {
    let mut stream = Stream::default();
    for _ in 0..input.length()? {
        let id = input.string()?;
        let id = id.as_ref().try_into().map(Id::from_bytes).map_err(|_| bad_data())?;
        let node = input.string()?;
        read_node(input, id, Listpack::unpadded(&node)?, &mut stream)?;
    }
    let count = input.length()?;
    let last_id = read_id(input)?;
    let is_whole = count == stream.len() as u64 && last_id >= stream.last_id;
    stream.last_id = last_id;
    stream.entries_added = count;
    if form >= StreamForm::Counters {
        // The first ID is that of the first entry.
        read_id(input)?;
        stream.max_deleted_id = read_id(input)?;
        stream.entries_added = input.length()?;
    }
    // The count must be one that XSETID accepts.
    let is_countable = i64::try_from(stream.entries_added).is_ok();
    if !is_whole || !is_countable || stream.entries_added < count {
        return Err(bad_data());
    }
    for _ in 0..input.length()? {
        let name = input.string()?;
        let group = read_group(input, form, &stream)?;
        if stream.group(&name).is_some() {
            return Err(bad_data());
        }
        stream.add_group(&name, group);
    }
    Ok(stream)
}

fn read_id(input: &mut Input<'_>) -> Result<Id, Reply> {
    Ok(Id { ms: input.length()?, sequence: input.length()? })
}

/// Adds the entries of a node to a stream.
fn read_node(
    input: &mut Input<'_>,
    id: Id,
    entries: Listpack<'_>,
    stream: &mut Stream,
) -> Result<(), Reply> {
    let mut node = NodeDecoder::new(id, entries.clone())?;
    loop {
        let mut texts = Vec::new();
        let found = node.next(entries.clone(), |text, is_shared| {
            let text = text.text();
            input.spend(if is_shared { text.len() } else { 0 })?;
            texts.push(text);
            Ok(())
        })?;
        match found {
            // Until the counters are read, the last ID is that of the last entry.
            Some(NodeEntry::Live(id)) if id <= stream.last_id => return Err(bad_data()),
            Some(NodeEntry::Live(id)) => {
                stream.append(id, &texts.iter().map(|text| &text[..]).collect::<Vec<_>>());
            }
            Some(NodeEntry::Deleted) => {}
            None => return Ok(()),
        }
    }
}

fn read_group(input: &mut Input<'_>, form: StreamForm, stream: &Stream) -> Result<Group, Reply> {
    let last_id = read_id(input)?;
    let entries_read = match form {
        StreamForm::Original => stream.history().count_to(last_id),
        _ => Some(input.length()?.cast_signed()).filter(|read| *read != UNKNOWN),
    };
    if entries_read.is_some_and(i64::is_negative) {
        return Err(bad_data());
    }
    let mut group = Group::new(last_id, entries_read);
    let mut pending = BTreeMap::new();
    for _ in 0..input.length()? {
        let id = Id::from_bytes(input.array()?);
        let time = u64::from_le_bytes(input.array()?);
        if pending.insert(id, (time, input.length()?.cast_signed())).is_some() {
            return Err(bad_data());
        }
    }
    for _ in 0..input.length()? {
        let name = input.string()?;
        let seen = u64::from_le_bytes(input.array()?);
        if group.consumer(&name).is_some() {
            return Err(bad_data());
        }
        let consumer = group.touch_consumer(&name, seen);
        for _ in 0..input.length()? {
            let id = Id::from_bytes(input.array()?);
            let (time, count) = pending.remove(&id).ok_or_else(bad_data)?;
            group.deliver(Delivery { id, consumer, time, count });
        }
    }
    // Every pending entry must have an owner.
    if pending.is_empty() { Ok(group) } else { Err(bad_data()) }
}
