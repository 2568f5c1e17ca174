//! Chunk: consecutive events, packed so that recording one needs no allocation of its own.

use bytes::Bytes;

use super::event::{Event, EventKind, EventValue, Position};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::types::Index;

/// The least that an event counts toward the capacity of the history. This bounds the number of
/// events, so that small ones use only a fraction of it.
const EVENT_BYTES_MIN: usize = 512;
/// A chunk of this weight is full. The history evicts whole chunks.
const WEIGHT_MAX: usize = 128 << 10;

const TYPE_NAMES: [&str; 7] = ["string", "hash", "list", "set", "zset", "stream", "ReJSON-RL"];

/// One item of the feed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Entry<'a> {
    Event(Event<'a>),
    /// The database was replaced without an event for each key. Its watchers cannot continue.
    Reset(Position),
}

impl Entry<'_> {
    pub(super) fn position(&self) -> Position {
        match self {
            Self::Event(event) => event.position,
            Self::Reset(position) => *position,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueForm {
    None,
    Inline,
    Shared,
    Omitted,
}

#[derive(Clone, Copy, Debug)]
struct FeedRecord {
    revision: Index,
    sequence: u32,
    /// The offset of the key in `bytes`. An inline value follows it.
    start: u32,
    key_len: u32,
    /// The length of an inline value, or the index of a shared one.
    value: u32,
    /// `None` for a reset.
    kind: Option<EventKind>,
    form: ValueForm,
    type_index: u8,
    db: DbIndex,
}

impl FeedRecord {
    fn position(&self) -> Position {
        Position { revision: self.revision, sequence: self.sequence }
    }
}

/// Entries in order of position.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    records: Vec<FeedRecord>,
    bytes: Vec<u8>,
    shared: Vec<Bytes>,
    weight: usize,
}

impl Chunk {
    /// Returns the bytes that count toward the capacity of the history.
    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn is_full(&self) -> bool {
        self.weight >= WEIGHT_MAX
    }

    pub(super) fn last_position(&self) -> Option<Position> {
        self.records.last().map(FeedRecord::position)
    }

    pub(super) fn last(&self) -> Option<(DbIndex, Entry<'_>)> {
        self.records.last().map(|record| self.decode(record))
    }

    pub(super) fn after(&self, position: Position) -> impl Iterator<Item = (DbIndex, Entry<'_>)> {
        let first = self.records.partition_point(|record| record.position() <= position);
        self.records[first..].iter().map(|record| self.decode(record))
    }

    #[inline(always)]
    pub(super) fn push(&mut self, db: DbIndex, entry: Entry<'_>) {
        let Position { revision, sequence } = entry.position();
        let mut record = FeedRecord {
            revision,
            sequence,
            start: self.bytes.len() as u32,
            key_len: 0,
            value: 0,
            kind: None,
            form: ValueForm::None,
            type_index: 0,
            db,
        };
        if let Entry::Event(event) = entry {
            let type_index = TYPE_NAMES.iter().position(|name| *name == event.type_name);
            record.type_index = type_index.expect("every type has a name here") as u8;
            (record.kind, record.key_len) = (Some(event.kind), event.key.len() as u32);
            self.bytes.extend_from_slice(event.key);
            (record.form, record.value) = match event.value {
                EventValue::None => (ValueForm::None, 0),
                EventValue::Omitted => (ValueForm::Omitted, 0),
                EventValue::Inline(value) => {
                    self.bytes.extend_from_slice(value);
                    (ValueForm::Inline, value.len() as u32)
                }
                EventValue::Shared(value) => {
                    self.shared.push(value.clone());
                    (ValueForm::Shared, self.shared.len() as u32 - 1)
                }
            };
        }
        self.weight += self.weight_of(&record);
        self.records.push(record);
    }

    /// Copies the entries of `other` from index `first` on, until this chunk is full. Returns the
    /// index of the next entry, if any is left.
    pub(super) fn copy_from(&mut self, other: &Self, first: usize) -> Option<usize> {
        let (from, base) = (other.records.get(first)?.start, self.bytes.len() as u32);
        let mut next = first;
        while !self.is_full()
            && let Some(mut record) = other.records.get(next).copied()
        {
            self.weight += other.weight_of(&record);
            record.start = record.start - from + base;
            if record.form == ValueForm::Shared {
                self.shared.push(other.shared[record.value as usize].clone());
                record.value = self.shared.len() as u32 - 1;
            }
            self.records.push(record);
            next += 1;
        }
        let rest = other.records.get(next);
        let to = rest.map_or(other.bytes.len(), |record| record.start as usize);
        self.bytes.extend_from_slice(&other.bytes[from as usize..to]);
        rest.map(|_| next)
    }

    /// Removes the last entry.
    pub(super) fn pop(&mut self) {
        let Some(record) = self.records.pop() else { return };
        self.weight -= self.weight_of(&record);
        self.bytes.truncate(record.start as usize);
        if record.form == ValueForm::Shared {
            self.shared.pop();
        }
    }

    /// Marks the last entry as the last of its revision.
    pub(super) fn end_revision(&mut self) {
        if let Some(record) = self.records.last_mut() {
            record.sequence = Position::LAST;
        }
    }

    /// Removes all entries, and keeps the buffers.
    pub(super) fn clear(&mut self) {
        self.records.clear();
        self.bytes.clear();
        self.shared.clear();
        self.weight = 0;
    }

    /// Moves the contents into a new chunk with little spare capacity. `self` gets empty buffers of
    /// about the same size.
    pub(super) fn take(&mut self) -> Self {
        fn fitted<T: Copy>(buffer: &mut Vec<T>) -> Vec<T> {
            let len = buffer.len();
            let taken = std::mem::replace(buffer, Vec::with_capacity(len + len / 32));
            if taken.capacity() > len + len / 16 { taken.clone() } else { taken }
        }
        let (shared, weight) = (std::mem::take(&mut self.shared), std::mem::take(&mut self.weight));
        Self { records: fitted(&mut self.records), bytes: fitted(&mut self.bytes), shared, weight }
    }

    fn weight_of(&self, record: &FeedRecord) -> usize {
        let value = match record.form {
            ValueForm::Shared => self.shared[record.value as usize].len(),
            ValueForm::None | ValueForm::Inline | ValueForm::Omitted => record.value as usize,
        };
        (size_of::<FeedRecord>() + record.key_len as usize + value).max(EVENT_BYTES_MIN)
    }

    fn decode(&self, record: &FeedRecord) -> (DbIndex, Entry<'_>) {
        let position = record.position();
        let Some(kind) = record.kind else { return (record.db, Entry::Reset(position)) };
        let (key, rest) = self.bytes[record.start as usize..].split_at(record.key_len as usize);
        let value = match record.form {
            ValueForm::None => EventValue::None,
            ValueForm::Omitted => EventValue::Omitted,
            ValueForm::Inline => EventValue::Inline(&rest[..record.value as usize]),
            ValueForm::Shared => EventValue::Shared(&self.shared[record.value as usize]),
        };
        let type_name = TYPE_NAMES[usize::from(record.type_index)];
        (record.db, Entry::Event(Event { position, kind, key, type_name, value }))
    }
}
