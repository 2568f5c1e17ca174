//! Fragmentation and reassembly of large entries on the AppendEntries stream.
//!
//! A 100 MB message would outlast the election timeout, and encoding it would block the event loop.
//! A large entry is therefore sent in parts, each of which also shows that the leader is alive. The
//! follower reassembles the entry before Raft sees it.

use bytes::Bytes;
use proto::append_entries_request::Message as Request;
use raftkv_storage::keyspace::SHARED_BYTES_MIN;
use raftkv_storage::types::{Entry, EntryId, Payload};

use super::{Malformed, encode_entry, encode_id, proto};

/// Entries of at least this size are fragmented.
const LARGE_BYTES: usize = SHARED_BYTES_MIN;
/// The most bytes of an entry in one message.
const PART_BYTES: usize = 512 << 10;

/// Returns whether one of the entries must be fragmented.
pub(crate) fn has_large(entries: &[Entry]) -> bool {
    entries.iter().any(|entry| large(entry).is_some())
}

/// Returns the payload of an entry that must be fragmented.
fn large(entry: &Entry) -> Option<&Bytes> {
    match &entry.payload {
        Payload::Command(command) if command.len() >= LARGE_BYTES => Some(command),
        _ => None,
    }
}

/// Splits an AppendEntries into an equivalent sequence of messages, with large entries fragmented.
pub(crate) fn split(mut prev: EntryId, entries: Vec<Entry>, commit: u64) -> Vec<Request> {
    let mut messages = Vec::new();
    let mut small = proto::Append { prev: Some(encode_id(prev)), entries: Vec::new(), commit };
    for entry in entries {
        let id = entry.id;
        let Some(command) = large(&entry).cloned() else {
            small.entries.push(encode_entry(entry));
            prev = id;
            continue;
        };
        if !small.entries.is_empty() {
            messages.push(Request::Append(std::mem::take(&mut small)));
        }
        for offset in (0..command.len()).step_by(PART_BYTES) {
            let end = command.len().min(offset + PART_BYTES);
            messages.push(Request::Part(proto::AppendPart {
                prev: Some(encode_id(prev)),
                id: Some(encode_id(id)),
                commit,
                length: command.len() as u64,
                offset: offset as u64,
                data: command.slice(offset..end),
            }));
        }
        prev = id;
        small = proto::Append { prev: Some(encode_id(prev)), entries: Vec::new(), commit };
    }
    if !small.entries.is_empty() {
        messages.push(Request::Append(small));
    }
    messages
}

/// The reassembly buffer of one stream.
#[derive(Debug)]
pub(crate) struct Assembly {
    id: Option<proto::EntryId>,
    command: Vec<u8>,
    bytes_max: usize,
}

impl Assembly {
    /// Creates an empty buffer for entries of at most `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { id: None, command: Vec::new(), bytes_max }
    }

    /// Adds a part, and returns the AppendEntries if it was the last one. A part that is out of
    /// sequence discards the incomplete entry, which the leader will retransmit.
    pub(crate) fn add(&mut self, part: proto::AppendPart) -> Result<Option<Request>, Malformed> {
        let length =
            usize::try_from(part.length).map_err(|_| Malformed("entry length out of range"))?;
        if length > self.bytes_max || length < LARGE_BYTES {
            return Err(Malformed("entry length out of range"));
        }
        if part.offset == 0 {
            self.id = part.id;
            // Allocate once, because growing would copy the entry and block the event loop. Pages
            // that are not written yet use only address space.
            self.command = Vec::with_capacity(length);
        }
        if self.id != part.id || part.id.is_none() || self.command.len() as u64 != part.offset {
            (self.id, self.command) = (None, Vec::new());
            return Ok(None);
        }
        if part.data.is_empty() || part.data.len() > length - self.command.len() {
            return Err(Malformed("entry part is empty or exceeds the entry length"));
        }
        self.command.extend_from_slice(&part.data);
        if self.command.len() < length {
            return Ok(None);
        }
        let command = std::mem::take(&mut self.command).into();
        let payload = Some(proto::entry::Payload::Command(command));
        let entry = proto::Entry { id: self.id.take(), payload };
        let (prev, commit) = (part.prev, part.commit);
        Ok(Some(Request::Append(proto::Append { prev, entries: vec![entry], commit })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, bytes: usize) -> Entry {
        let command = (0..bytes).map(|at| (at / 7) as u8 ^ index as u8).collect::<Vec<u8>>();
        Entry { id: EntryId { term: 3, index }, payload: Payload::Command(command.into()) }
    }

    /// Small entries share a message and large ones are fragmented. Reassembly restores the order.
    #[test]
    fn split_entries_are_reassembled_in_order() {
        let sizes = [10, 20, LARGE_BYTES, 30, LARGE_BYTES * 3 + 1, LARGE_BYTES - 1];
        let entries: Vec<Entry> = (5..).zip(sizes).map(|(at, bytes)| entry(at, bytes)).collect();
        assert!(has_large(&entries) && !has_large(&entries[..2]));
        let messages = split(EntryId { term: 2, index: 4 }, entries.clone(), 9);
        assert_eq!(messages.len(), 1 + 2 + 1 + 7 + 1);
        let mut assembly = Assembly::new(LARGE_BYTES * 4);
        let (mut prev, mut arrived) = (EntryId { term: 2, index: 4 }, Vec::new());
        for message in messages {
            let append = match message {
                Request::Part(part) => match assembly.add(part).unwrap() {
                    Some(Request::Append(append)) => append,
                    _ => continue,
                },
                Request::Append(append) => append,
                other => panic!("{other:?}"),
            };
            assert_eq!((append.prev, append.commit), (Some(encode_id(prev)), 9));
            let last = append.entries.last().unwrap().id.unwrap();
            prev = EntryId { term: last.term, index: last.index };
            arrived.extend(append.entries);
        }
        let expected: Vec<_> = entries.into_iter().map(encode_entry).collect();
        assert!(arrived == expected, "{} entries", arrived.len());
    }

    /// A lost part drops only its own entry. An invalid part is rejected before any allocation.
    #[test]
    fn incomplete_entries_are_dropped_and_invalid_parts_rejected() {
        let prev = EntryId { term: 2, index: 4 };
        let parts = |index| {
            let messages = split(prev, vec![entry(index, LARGE_BYTES * 2)], 9);
            messages.into_iter().filter_map(|message| match message {
                Request::Part(part) => Some(part),
                _ => None,
            })
        };
        let mut assembly = Assembly::new(LARGE_BYTES * 2);
        for part in parts(5).skip(1).chain(parts(5).take(2)).chain(parts(6).skip(2)) {
            assert_eq!(assembly.add(part), Ok(None));
        }
        let whole: Vec<_> = parts(7).map(|part| assembly.add(part)).collect();
        assert!(matches!(whole[..], [Ok(None), Ok(None), Ok(None), Ok(Some(_))]));

        let first = || parts(5).next().unwrap();
        let bad = [
            proto::AppendPart { length: LARGE_BYTES as u64 * 2 + 1, ..first() },
            proto::AppendPart { length: u64::MAX, ..first() },
            proto::AppendPart { length: 5, ..first() },
            proto::AppendPart { data: Bytes::new(), ..first() },
            proto::AppendPart { data: vec![0; LARGE_BYTES * 2 + 1].into(), ..first() },
        ];
        for part in bad {
            assert!(assembly.add(part).is_err());
        }
    }
}
