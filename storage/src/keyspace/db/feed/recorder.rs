//! Recorder: turns the changes of applied entries into events.
//!
//! Consecutive changes of one key by one command become one event. So does a whole command on a
//! collection, however many elements it touches.

use super::chunk::Entry;
use super::event::{Event, EventKind, EventValue, Position};
use super::history::History;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::record::SHORT_BYTES_MAX;
use crate::keyspace::db::tables::Table;
use crate::keyspace::db::trie::Store;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::values::value::{Str, Value};
use crate::types::Index;

/// The event of an in-place edit, such as APPEND or SETBIT, omits a longer value. Keeping it would
/// copy the whole string for each edit.
const EDITED_BYTES_MAX: usize = 8 << 10;
/// A flush of more keys, or of more bytes of keys, is a reset instead of one event per key.
const FLUSHED_KEYS_MAX: usize = 16 << 10;
const FLUSHED_BYTES_MAX: usize = 4 << 20;

/// The events that the [`Feed`](super::watchers::Feed) has not taken yet.
#[derive(Debug)]
pub struct Recorder {
    /// It records nothing while the capacity is zero.
    pub(super) events: History,
    /// The position of the next event.
    next: Position,
    /// The log time of the current entry.
    now: u64,
    /// Whether the last event belongs to the current command.
    is_in_command: bool,
}

/// The state that [`Recorder::roll_back`] restores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Savepoint {
    last: Position,
    next: Position,
}

impl Default for Recorder {
    fn default() -> Self {
        Self::new(0, Position::end_of(0))
    }
}

impl Recorder {
    pub(crate) fn new(capacity: usize, after: Position) -> Self {
        Self { events: History::new(capacity, after), next: after, now: 0, is_in_command: false }
    }

    /// Returns the most bytes that it holds; zero if it is off.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.events.capacity()
    }

    fn is_on(&self) -> bool {
        self.capacity() > 0
    }

    /// Returns an empty recorder for the next entry, which a worker thread applies.
    pub(crate) fn offload(&self) -> Self {
        Self::new(self.capacity(), self.events.last_position())
    }

    /// Puts the events of the recorder that this one was offloaded from before its own.
    pub fn prepend(&mut self, earlier: &mut Self) {
        earlier.events.append(&mut self.events);
        std::mem::swap(&mut self.events, &mut earlier.events);
    }

    pub(crate) fn begin_entry(&mut self, revision: Index, now: u64) {
        (self.next, self.now) = (Position { revision, sequence: 0 }, now);
        self.begin_command();
    }

    /// Drops the history up to the end of the current entry.
    pub(crate) fn restart(&mut self) {
        *self = Self::new(self.capacity(), Position::end_of(self.next.revision));
    }

    /// Drops the history, and leaves a gap that ends the watchers of all earlier revisions.
    pub(crate) fn revoke_before(&mut self, revision: Index) {
        *self = Self::new(self.capacity(), Position { revision, sequence: 0 });
    }

    pub(crate) fn begin_command(&mut self) {
        self.is_in_command = false;
    }

    pub(crate) fn end_entry(&mut self) {
        self.events.end_revision();
    }

    pub(crate) fn savepoint(&self) -> Savepoint {
        Savepoint { last: self.events.last_position(), next: self.next }
    }

    pub(crate) fn roll_back(&mut self, Savepoint { last, next }: Savepoint) {
        self.events.truncate(last);
        self.next = next;
        self.begin_command();
    }

    /// Records a key that was written whole, and is now in `store`.
    pub(crate) fn put(&mut self, db: DbIndex, key: &[u8], value: Value<'_>, store: &Store) {
        if !self.is_on() {
            return;
        }
        let stored = || store.get(key).and_then(|item| item.value().as_str().ok());
        let kept = match value.as_str().map(Str::as_bytes) {
            Err(_) => EventValue::None,
            Ok(bytes) if bytes.len() <= SHORT_BYTES_MAX => EventValue::Inline(bytes),
            Ok(bytes) => match stored() {
                Some(Str::Long(shared)) if bytes.len() <= self.capacity() / 2 => {
                    EventValue::Shared(shared)
                }
                _ => EventValue::Omitted,
            },
        };
        self.push(db, EventKind::Put, key, value.type_name(), kept);
    }

    /// Records a string that was edited in place, and is now in `store`.
    pub(crate) fn edit_str(&mut self, db: DbIndex, key: &[u8], store: &Store) {
        let Some(item) = self.is_on().then(|| store.get(key)).flatten() else { return };
        let kept = match item.value().as_str().map(Str::as_bytes) {
            Ok(bytes) if bytes.len() <= EDITED_BYTES_MAX => EventValue::Inline(bytes),
            _ => EventValue::Omitted,
        };
        self.push(db, EventKind::Put, key, item.value().type_name(), kept);
    }

    /// Records a change without a value.
    pub(crate) fn note(
        &mut self,
        db: DbIndex,
        kind: EventKind,
        key: &[u8],
        type_name: &'static str,
    ) {
        self.push(db, kind, key, type_name, EventValue::None);
    }

    /// Records a removed key as deleted, or as expired if its deadline had passed.
    pub(crate) fn remove(&mut self, db: DbIndex, item: &Item) {
        let kind =
            if item.is_before_deadline(self.now) { EventKind::Delete } else { EventKind::Expire };
        self.note(db, kind, item.key(), item.value().type_name());
    }

    /// As [`Recorder::remove`] for keys of one type in `table`. It looks them up only if some may
    /// have expired.
    pub(crate) fn remove_all(&mut self, db: DbIndex, keys: &[&[u8]], table: &Table) {
        let mut items = keys.iter().filter_map(|key| table.store.get(key));
        if table.deadlines.is_due(self.now) {
            items.for_each(|item| self.remove(db, item));
        } else if let Some(type_name) = items.next().map(|item| item.value().type_name()) {
            keys.iter().for_each(|key| self.note(db, EventKind::Delete, key, type_name));
        }
    }

    /// Records the expiry of a key that is about to be overwritten, if its deadline has passed.
    pub(crate) fn expire_overwritten(&mut self, db: DbIndex, key: &[u8], table: &Table) {
        if table.deadlines.is_due(self.now)
            && let Some(item) = table.store.get(key)
            && !item.is_before_deadline(self.now)
        {
            self.remove(db, item);
        }
    }

    /// Records the removal of all keys of a database.
    pub(crate) fn flush(&mut self, db: DbIndex, store: &Store) {
        if !self.is_on() {
            return;
        }
        let bytes = || store.iter().map(|item| item.key().len()).sum::<usize>();
        if store.len() > FLUSHED_KEYS_MAX || bytes() > FLUSHED_BYTES_MAX {
            return self.reset(db);
        }
        store.iter().for_each(|item| self.remove(db, item));
    }

    /// Records that any key of a database may have changed.
    pub(crate) fn reset(&mut self, db: DbIndex) {
        if self.is_on() {
            let position = self.take_position();
            self.events.push(db, Entry::Reset(position));
        }
    }

    fn push(
        &mut self,
        db: DbIndex,
        kind: EventKind,
        key: &[u8],
        type_name: &'static str,
        value: EventValue<'_>,
    ) {
        if !self.is_on() {
            return;
        }
        let position = match self.is_in_command.then(|| self.events.last()).flatten() {
            Some((last_db, Entry::Event(last)))
                if (last_db, last.key) == (db, key) && last.kind != EventKind::Expire =>
            {
                let position = last.position;
                self.events.pop();
                position
            }
            _ => self.take_position(),
        };
        self.events.push(db, Entry::Event(Event { position, kind, key, type_name, value }));
        self.is_in_command = true;
    }

    fn take_position(&mut self) -> Position {
        let position = self.next;
        self.next.sequence += 1;
        position
    }
}
