//! RDB stream encoding.
//!
//! ```text
//! stream   = length | (string: ID of a node | string: listpack)* | number of entries | last ID
//!          | first ID | greatest deleted ID | entries ever added        not in the older form
//!          | length | group*
//! node     = entries | deleted entries | fields | name* | 0 | entry*
//! entry    = flags | ms | sequence, both relative to the node | fields? | (name? | value)*
//!          | number of listpack elements in this entry
//!            flags: 1 deleted · 2 its fields are those of the node, and not named again
//! group    = string: name | last ID | entries read (not in the older form)
//!          | length | (ID | delivered u64 | deliveries)*
//!          | length | (string: name of a consumer | seen u64 | length | ID*)*
//! ID       = two lengths; 16 bytes for nodes and pending entries
//! ```
//!
//! The decoder's `stream` module describes what [`FULL_RDB_TYPE`] adds.

use std::io;

use super::encoding::{put_length, put_string};
use super::listpack::Builder;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::entries::Entry;
use crate::keyspace::values::stream::group::{Delivery, Group};
use crate::keyspace::values::stream::id::Id;
use crate::keyspace::values::stream::producers::Producers;

/// The type of Redis 7.0. It omits idempotent producers, and gives released entries to the consumer
/// with the empty name.
pub(super) const RDB_TYPE: u8 = 19;
/// The type of Redis 8.8, which has both.
pub(super) const FULL_RDB_TYPE: u8 = 27;

pub(super) const DELETED: i64 = 1;
pub(super) const SAME_FIELDS: i64 = 2;
/// A node is full at this many entries or bytes: Redis' `stream-node-max-entries` and
/// `stream-node-max-bytes`.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;
/// The encoding of an unknown entries-read counter.
pub(super) const UNKNOWN: i64 = -1;

/// Called with the output after each node, pending entry and consumer. It may drain the output.
type Flush<'a> = dyn FnMut(&mut Vec<u8>) -> io::Result<()> + 'a;

/// Writes the type and the stream, in the type of Redis 7.0 if that can hold it.
pub(super) fn put(output: &mut Vec<u8>, stream: &Stream, clamps_counters: bool) {
    let has_released = stream.groups().values().any(|group| group.released_len() > 0);
    let is_full = has_released || stream.producers().is_some();
    let rdb_type = if is_full { FULL_RDB_TYPE } else { RDB_TYPE };
    output.push(rdb_type);
    write(output, stream, rdb_type, clamps_counters, &mut |_| Ok(()))
        .expect("only flushing can fail");
}

/// Writes a stream in pieces. A client can set its counters so high that they overflow. With
/// `clamps_counters`, they are written in the range that readers accept.
pub(super) fn write(
    output: &mut Vec<u8>,
    stream: &Stream,
    rdb_type: u8,
    clamps_counters: bool,
    flush: &mut Flush<'_>,
) -> io::Result<()> {
    put_length(output, count_nodes(stream));
    let mut entries = stream.iter(0..stream.len()).peekable();
    while entries.peek().is_some() {
        let mut node = StreamNode::default();
        while let Some(entry) = entries.next_if(|_| !node.fill.is_full()) {
            node.push(&entry);
        }
        node.put(output);
        flush(output)?;
    }
    put_length(output, stream.len() as u64);
    for id in [stream.last_id, stream.first_id(), stream.max_deleted_id] {
        put_id(output, id);
    }
    let (added_max, read_min) =
        if clamps_counters { (i64::MAX.cast_unsigned(), UNKNOWN) } else { (u64::MAX, i64::MIN) };
    put_length(output, stream.entries_added.min(added_max));
    put_length(output, stream.groups().len() as u64);
    for (name, group) in stream.groups().iter() {
        put_string(output, name);
        write_group(output, group, read_min, rdb_type == FULL_RDB_TYPE, flush)?;
    }
    if rdb_type == FULL_RDB_TYPE {
        put_producers(output, &stream.producers().cloned().unwrap_or_default());
    }
    Ok(())
}

fn put_producers(output: &mut Vec<u8>, producers: &Producers) {
    put_length(output, producers.window().duration_s);
    put_length(output, producers.window().size);
    put_length(output, producers.iter().len() as u64);
    for (producer, receipts) in producers.iter() {
        put_string(output, producer);
        put_length(output, receipts.len() as u64);
        for receipt in receipts {
            put_string(output, receipt.message);
            put_id(output, receipt.id);
        }
    }
    put_length(output, producers.added);
    put_length(output, producers.duplicates);
}

fn count_nodes(stream: &Stream) -> u64 {
    let (mut nodes, mut fill) = (0, Fill::default());
    for entry in stream.iter(0..stream.len()) {
        if fill.is_full() {
            fill = Fill::default();
        }
        nodes += u64::from(fill.count == 0);
        fill.add(&entry);
    }
    nodes
}

/// The size of a node.
#[derive(Default)]
struct Fill {
    count: usize,
    bytes: usize,
}

impl Fill {
    fn is_full(&self) -> bool {
        self.count >= NODE_ENTRIES || self.bytes >= NODE_BYTES
    }

    fn add(&mut self, entry: &Entry<'_>) {
        self.count += 1;
        self.bytes += entry.canonical_bytes();
    }
}

/// Entries that are written together.
#[derive(Default)]
struct StreamNode<'a> {
    id: Id,
    /// The names of the first entry's fields.
    names: Vec<&'a [u8]>,
    entries: Vec<(Id, Vec<&'a [u8]>)>,
    fill: Fill,
}

impl<'a> StreamNode<'a> {
    fn push(&mut self, entry: &Entry<'a>) {
        let texts: Vec<&[u8]> = entry.texts().collect();
        if self.entries.is_empty() {
            self.id = entry.id();
            self.names = texts.iter().step_by(2).copied().collect();
        }
        self.fill.add(entry);
        self.entries.push((entry.id(), texts));
    }

    fn put(&self, output: &mut Vec<u8>) {
        let mut node = Builder::default();
        for number in [self.entries.len(), 0, self.names.len()] {
            node.push_number(number as i64);
        }
        self.names.iter().for_each(|name| node.push(name));
        node.push_number(0);
        for (id, texts) in &self.entries {
            let is_same = texts.iter().step_by(2).eq(self.names.iter());
            let fields = texts.len() / 2;
            node.push_number(if is_same { SAME_FIELDS } else { 0 });
            node.push_number(id.ms.wrapping_sub(self.id.ms).cast_signed());
            node.push_number(id.sequence.wrapping_sub(self.id.sequence).cast_signed());
            if is_same {
                texts.iter().skip(1).step_by(2).for_each(|value| node.push(value));
            } else {
                node.push_number(fields as i64);
                texts.iter().for_each(|text| node.push(text));
            }
            node.push_number(elements(fields, is_same));
        }
        put_string(output, &self.id.to_bytes());
        put_string(output, &node.finish());
    }
}

/// Returns the number of listpack elements of an entry, excluding the trailing count.
pub(super) fn elements(fields: usize, is_same: bool) -> i64 {
    3 + if is_same { fields as i64 } else { 1 + 2 * fields as i64 }
}

fn put_id(output: &mut Vec<u8>, id: Id) {
    put_length(output, id.ms);
    put_length(output, id.sequence);
}

fn write_group(
    output: &mut Vec<u8>,
    group: &Group,
    read_min: i64,
    is_full: bool,
    flush: &mut Flush<'_>,
) -> io::Result<()> {
    put_id(output, group.last_id);
    put_length(output, group.entries_read.unwrap_or(UNKNOWN).max(read_min).cast_unsigned());
    put_length(output, group.pending().len() as u64);
    for piece in group.pending().iter() {
        let Delivery { id, time, count, .. } = Delivery::of(piece.as_bytes());
        output.extend(id.to_bytes());
        output.extend(time.to_le_bytes());
        put_length(output, count.cast_unsigned());
        flush(output)?;
    }
    let unowned = if is_full { 0 } else { group.released_len() };
    let adds_consumer = unowned > 0 && group.consumer(b"").is_none();
    put_length(output, group.consumers_len() as u64 + u64::from(adds_consumer));
    if adds_consumer {
        put_string(output, b"");
        output.extend(0_u64.to_le_bytes());
        write_ids(output, unowned, group.released(), flush)?;
    }
    for consumer in group.consumers() {
        put_string(output, &consumer.name);
        output.extend(consumer.seen.to_le_bytes());
        if is_full {
            output.extend(consumer.active.to_le_bytes());
        }
        let adopted = if consumer.name.is_empty() { unowned } else { 0 };
        let own = consumer.pending().iter().map(|piece| Id::of(piece.as_bytes()));
        let ids = own.chain(group.released().take(adopted));
        write_ids(output, consumer.pending().len() + adopted, ids, flush)?;
    }
    if is_full {
        write_ids(output, group.released_len(), group.released(), flush)?;
    }
    flush(output)
}

fn write_ids(
    output: &mut Vec<u8>,
    count: usize,
    ids: impl Iterator<Item = Id>,
    flush: &mut Flush<'_>,
) -> io::Result<()> {
    put_length(output, count as u64);
    for id in ids {
        output.extend(id.to_bytes());
        flush(output)?;
    }
    flush(output)
}
