//! Stream consumer group: its last delivered ID, consumers and pending entries lists (PELs).
//!
//! ```text
//! pending of a group    = ID | consumer u64 | delivered u64 | deliveries i64      big-endian
//! pending of a consumer = ID
//! released              = consumer u64 | ID
//!
//! snapshot = last ID | entries read i64 (-1: unknown)
//!          | number of consumers u64 | (name | seen u64 | active u64?)*      ordered by name
//!          | sequence of the group's pending, each consumer as its index in that order
//! ```
//!
//! Active times are written only if one differs from its seen time, which the highest bit of the
//! number of consumers says. That never happens below feature level 4.
//!
//! Each entry in the group's PEL is in the PEL of exactly the consumer that it names, and vice
//! versa. Both are sorted by ID, so an operation on one ID takes logarithmic time. Names can be
//! long, so entries refer to consumers by internal numbers.
//!
//! The exception is an entry that XNACK has released. It has no owner and time zero, and its
//! consumer number has the highest bit set and rises in the order of release.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use bytes::Bytes;

use super::entries::Entries;
use super::history::History;
use super::id::{ID_BYTES, Id};
use super::idle::IdleIndex;
use super::search::{entry, place};
use crate::keyspace::primitives::encoding::{
    corrupt, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::values::cow_map::CowMap;
use crate::keyspace::values::footprint;
use crate::keyspace::values::relocation::Relocation;
use crate::keyspace::values::sequence::Sequence;

/// The size of a record in the group's PEL.
const PENDING_BYTES: usize = ID_BYTES + 24;
/// The encoding of an unknown entries-read counter.
const UNKNOWN: i64 = -1;
/// The active time of a consumer that has received no entry. Redis writes it as -1.
pub(crate) const NEVER_ACTIVE: u64 = u64::MAX;
/// Set in the number of consumers of a snapshot if each has an active time.
const HAS_ACTIVE_TIMES: u64 = 1 << 63;
/// The lowest consumer number of a released entry.
const RELEASED: u64 = 1 << 63;

#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    /// The ID of the last delivered entry.
    pub(crate) last_id: Id,
    /// The number of entries up to that ID, if it is known.
    pub(crate) entries_read: Option<i64>,
    pending: Sequence,
    released: Sequence,
    idle: Option<IdleIndex>,
    consumers: Consumers,
}

#[derive(Clone, Debug, Default)]
struct Consumers {
    numbers: CowMap<Bytes, u64>,
    by_number: CowMap<u64, Consumer>,
    name_bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub(crate) name: Bytes,
    /// The log time of its last attempt to read or claim.
    pub(crate) seen: u64,
    /// The log time at which it last received a pending entry, or [`NEVER_ACTIVE`].
    pub(crate) active: u64,
    pending: Sequence,
}

impl Consumer {
    /// Returns the consumer's PEL: the IDs that it has received and not acknowledged.
    pub(crate) fn pending(&self) -> &Sequence {
        &self.pending
    }
}

/// A pending entry: delivered, and not yet acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delivery {
    pub(crate) id: Id,
    /// The number of the consumer.
    pub(crate) consumer: u64,
    /// The log time of the last delivery.
    pub(crate) time: u64,
    /// The number of deliveries.
    pub(crate) count: i64,
}

impl Delivery {
    /// Decodes a record of the group's PEL.
    pub(crate) fn of(entry: &[u8]) -> Self {
        let bytes = entry.first_chunk().expect("stored entries are well-formed");
        Self::from_bytes(bytes)
    }

    fn from_bytes(bytes: &[u8; PENDING_BYTES]) -> Self {
        let number = |index: usize| {
            let mut number = [0; 8];
            number.copy_from_slice(&bytes[ID_BYTES + 8 * index..][..8]);
            u64::from_be_bytes(number)
        };
        let (consumer, time, count) = (number(0), number(1), number(2) as i64);
        Self { id: Id::of(bytes), consumer, time, count }
    }

    fn to_bytes(self) -> [u8; PENDING_BYTES] {
        let mut bytes = [0; PENDING_BYTES];
        bytes[..ID_BYTES].copy_from_slice(&self.id.to_bytes());
        for (index, number) in [self.consumer, self.time, self.count as u64].iter().enumerate() {
            bytes[ID_BYTES + 8 * index..][..8].copy_from_slice(&number.to_be_bytes());
        }
        bytes
    }

    /// Returns whether XNACK has taken it from its consumer.
    pub(crate) fn is_released(&self) -> bool {
        self.consumer >= RELEASED
    }

    /// Returns whether XCLAIM may take it, and XPENDING lists it, for this minimum idle time.
    pub(crate) fn is_idle_for(&self, min_idle_ms: i64, now: u64) -> bool {
        self.is_released() || self.idle(now) >= min_idle_ms
    }

    /// Returns its record in the group's list of released entries.
    fn released_record(self) -> Vec<u8> {
        [&self.consumer.to_be_bytes()[..], &self.id.to_bytes()].concat()
    }

    /// Returns the time since its last delivery.
    pub(crate) fn idle(&self, now: u64) -> i64 {
        i64::try_from(now.saturating_sub(self.time)).unwrap_or(i64::MAX)
    }
}

impl Group {
    pub(crate) fn new(last_id: Id, entries_read: Option<i64>) -> Self {
        Self { last_id, entries_read, ..Self::default() }
    }

    /// Returns the bytes that count toward the memory limit.
    pub(crate) fn footprint(&self) -> usize {
        let consumers = self.consumers_len() * footprint::CONSUMER + self.consumers.name_bytes;
        footprint::GROUP + consumers + self.pending.len() * footprint::PENDING
    }

    /// Returns the group's PEL, whose records [`Delivery`] decodes.
    pub(crate) fn pending(&self) -> &Sequence {
        &self.pending
    }

    /// Returns the pending entry with an ID.
    pub(crate) fn delivery(&self, id: Id) -> Option<Delivery> {
        entry(&self.pending, id).map(|piece| Delivery::of(piece.as_bytes()))
    }

    /// Returns the pending entry at a position in ID order.
    pub(crate) fn delivery_at(&self, place: usize) -> Option<Delivery> {
        self.pending.get(place).map(|piece| Delivery::of(piece.as_bytes()))
    }

    pub(crate) fn consumers_len(&self) -> usize {
        self.consumers.numbers.len()
    }

    /// Returns the consumers in the order of their names.
    pub(crate) fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.numbers.values().filter_map(|number| self.numbered(*number))
    }

    /// Returns the consumer with an internal number.
    pub(crate) fn numbered(&self, number: u64) -> Option<&Consumer> {
        self.consumers.by_number.get(&number)
    }

    pub(crate) fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.numbered(*self.consumers.numbers.get(name)?)
    }

    /// Sets a consumer's seen and active times, creating it if necessary, and returns its number.
    pub(crate) fn touch_consumer(&mut self, name: &[u8], now: u64) -> u64 {
        self.set_consumer(name, now, now)
    }

    /// As [`Self::touch_consumer`], but leaves the active time.
    pub(crate) fn see_consumer(&mut self, name: &[u8], now: u64) -> u64 {
        let active = self.consumer(name).map_or(NEVER_ACTIVE, |consumer| consumer.active);
        self.set_consumer(name, now, active)
    }

    /// As [`Self::touch_consumer`], with different times.
    pub(crate) fn set_consumer(&mut self, name: &[u8], seen: u64, active: u64) -> u64 {
        let consumers = &mut self.consumers;
        if let Some(number) = consumers.numbers.get(name) {
            let consumer = consumers.by_number.get_mut(number).expect("every name has a consumer");
            (consumer.seen, consumer.active) = (seen, active);
            return *number;
        }
        consumers.add(Bytes::copy_from_slice(name), seen, active)
    }

    /// Returns whether any consumer's active time differs from its seen time.
    pub(crate) fn has_active_times(&self) -> bool {
        self.consumers().any(|consumer| consumer.active != consumer.seen)
    }

    /// Removes a consumer and its pending entries, and returns their number.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let number = *self.consumers.numbers.get(name)?;
        let consumers = &mut self.consumers;
        consumers.numbers.remove(name);
        consumers.name_bytes -= name.len();
        let consumer = consumers.by_number.remove(&number)?;
        for piece in consumer.pending.iter() {
            self.remove_pending(Id::of(piece.as_bytes()));
        }
        Some(consumer.pending.len())
    }

    /// Adds a pending entry, or replaces the one with the same ID.
    ///
    /// # Panics
    ///
    /// If there is no consumer of that number.
    pub(crate) fn deliver(&mut self, delivery: Delivery) {
        match place(&self.pending, delivery.id) {
            Ok(place) => {
                let old = self.delivery_at(place).expect("the entry was just found");
                self.pending.replace(place, &delivery.to_bytes());
                if let Some(index) = &mut self.idle {
                    index.remove(old);
                }
                if old.consumer != delivery.consumer {
                    self.remove_from_owner(old);
                    self.add_to_owner(delivery);
                }
            }
            Err(place) => {
                self.pending.insert(place, &delivery.to_bytes());
                self.add_to_owner(delivery);
            }
        }
        if let Some(index) = &mut self.idle {
            index.insert(delivery);
        }
    }

    /// Makes an ID pending without an owner, after the entries that were released before.
    pub(crate) fn release(&mut self, id: Id, count: i64) {
        let last = self.released.iter_back_from(self.released.len()).next();
        let last = last.and_then(|record| record.as_bytes().first_chunk().copied());
        let consumer = last.map_or(RELEASED, |last| u64::from_be_bytes(last).saturating_add(1));
        self.deliver(Delivery { id, consumer, time: 0, count });
    }

    pub(crate) fn released_len(&self) -> usize {
        self.released.len()
    }

    /// Returns the released IDs, in the order of their release.
    pub(crate) fn released(&self) -> impl Iterator<Item = Id> {
        self.released.iter().map(|record| Id::of(&record.as_bytes()[size_of::<u64>()..]))
    }

    /// Adds a pending entry to its consumer's list, or to that of the released ones.
    fn add_to_owner(&mut self, delivery: Delivery) {
        if !delivery.is_released() {
            return insert(self.pending_of(delivery.consumer), delivery.id);
        }
        let record = delivery.released_record();
        if let Err(place) = self.released.search(|other| other.cmp(&record)) {
            self.released.insert(place, &record);
        }
    }

    fn remove_from_owner(&mut self, delivery: Delivery) {
        if !delivery.is_released() {
            return remove(self.pending_of(delivery.consumer), delivery.id);
        }
        let record = delivery.released_record();
        if let Ok(place) = self.released.search(|other| other.cmp(&record)) {
            self.released.remove(place);
        }
    }

    /// Records the first delivery of the entry after the last delivered one.
    pub(crate) fn advance(&mut self, id: Id, history: &History) {
        self.entries_read = history.read_one(self.entries_read, self.last_id, id);
        self.last_id = id;
    }

    /// Returns up to `count` pending entries that are idle for at least `min_idle_ms` and still in
    /// `entries`, the longest idle first. `last_id` is that of the stream.
    pub(crate) fn idle(
        &mut self,
        entries: &Entries,
        last_id: Id,
        now: u64,
        min_idle_ms: u64,
        count: usize,
    ) -> Vec<Delivery> {
        let index = self.idle.get_or_insert_with(|| {
            IdleIndex::of(self.pending.iter().map(|piece| Delivery::of(piece.as_bytes())))
        });
        let latest = if min_idle_ms == 0 { Some(u64::MAX) } else { now.checked_sub(min_idle_ms) };
        let Some(latest) = latest else { return Vec::new() };
        let (mut found, mut deleted) = (Vec::new(), Vec::new());
        for (_, id) in index.until(latest) {
            if found.len() == count {
                break;
            } else if entries.place(id).is_ok() {
                found.push(id);
            } else if id <= last_id {
                // Only XSETID lets such an ID be added again, and it drops the index.
                deleted
                    .extend(entry(&self.pending, id).map(|piece| Delivery::of(piece.as_bytes())));
            }
        }
        deleted.into_iter().for_each(|delivery| index.remove(delivery));
        found.into_iter().filter_map(|id| self.delivery(id)).collect()
    }

    /// Estimates the extra work of [`Self::idle`] for entries delivered by the time `latest`:
    /// building the idle index, or dropping deleted entries from it.
    pub(super) fn idle_work(&self, entries: &Entries, latest: u64, count: usize) -> usize {
        const PER_RECORD: usize = 4;
        const FEW: usize = 256;
        let all = self.pending.len() * PER_RECORD;
        let Some(index) = &self.idle else { return all };
        let (mut found, mut deleted) = (0, 0);
        for (_, id) in index.until(latest) {
            if found == count {
                break;
            } else if deleted == FEW || found == 8 * FEW {
                return all;
            } else if entries.place(id).is_ok() {
                found += 1;
            } else {
                deleted += 1;
            }
        }
        deleted * PER_RECORD
    }

    /// Returns upper bounds of the `count` longest idle times that [`Self::idle`] would find.
    pub(crate) fn idle_times(&self, last_id: Id, now: u64, count: usize) -> Vec<u64> {
        let Some(index) = &self.idle else { return vec![u64::MAX; self.pending.len().min(1)] };
        let records = index.until(u64::MAX).filter(|(_, id)| *id <= last_id);
        records.take(count).map(|(time, _)| now.saturating_sub(time)).collect()
    }

    /// Drops the index by idle time, which the next claim rebuilds.
    pub(super) fn drop_idle_index(&mut self) {
        self.idle = None;
    }

    /// Removes an ID from the PELs. Returns whether it was pending.
    pub(crate) fn acknowledge(&mut self, id: Id) -> bool {
        let Some(delivery) = self.remove_pending(id) else { return false };
        self.remove_from_owner(delivery);
        true
    }

    /// Removes an ID from the group's PEL, but not from its consumer's.
    fn remove_pending(&mut self, id: Id) -> Option<Delivery> {
        let place = place(&self.pending, id).ok()?;
        let delivery = self.delivery_at(place)?;
        self.pending.remove(place);
        if let Some(index) = &mut self.idle {
            index.remove(delivery);
        }
        Some(delivery)
    }

    fn pending_of(&mut self, number: u64) -> &mut Sequence {
        let consumer = self.consumers.by_number.get_mut(&number);
        &mut consumer.expect("every pending entry has a consumer").pending
    }

    pub(crate) fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&self.last_id.to_bytes())?;
        output.write_all(&self.entries_read.unwrap_or(UNKNOWN).to_le_bytes())?;
        let has_active_times = self.has_active_times();
        let flag = if has_active_times { HAS_ACTIVE_TIMES } else { 0 };
        output.write_all(&(self.consumers_len() as u64 | flag).to_le_bytes())?;
        let mut places = BTreeMap::new();
        places.extend(self.consumers.numbers.values().copied().zip(0u64..));
        for consumer in self.consumers() {
            write_bytes(&consumer.name, output)?;
            output.write_all(&consumer.seen.to_le_bytes())?;
            if has_active_times {
                output.write_all(&consumer.active.to_le_bytes())?;
            }
        }
        output.write_all(&(self.pending.len() as u64).to_le_bytes())?;
        self.pending.iter().try_for_each(|piece| {
            let mut delivery = Delivery::of(piece.as_bytes());
            if !delivery.is_released() {
                delivery.consumer = places[&delivery.consumer];
            }
            write_bytes(&delivery.to_bytes(), output)
        })
    }

    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let last_id = Id::from_bytes(read_array(input)?);
        let entries_read = Some(i64::from_le_bytes(read_array(input)?));
        let mut consumers = Consumers::default();
        let count = read_u64(input)?;
        let has_active_times = count & HAS_ACTIVE_TIMES != 0;
        for _ in 0..count & !HAS_ACTIVE_TIMES {
            let name = Bytes::from(read_bytes(input, usize::MAX)?);
            if consumers.numbers.last_key().is_some_and(|last| *last >= name) {
                return Err(corrupt("stream consumers are out of order"));
            }
            let seen = read_u64(input)?;
            consumers.add(name, seen, if has_active_times { read_u64(input)? } else { seen });
        }
        let mut group = Self::new(last_id, entries_read.filter(|read| *read != UNKNOWN));
        group.consumers = consumers;
        if has_active_times != group.has_active_times() {
            return Err(corrupt("stream consumers have redundant active times"));
        }
        let mut last = None;
        Sequence::read_from(input, |entry| {
            let Ok(bytes) = entry.try_into() else {
                return Err(corrupt("pending stream entry has the wrong length"));
            };
            let delivery = Delivery::from_bytes(bytes);
            if last >= Some(delivery.id) {
                return Err(corrupt("pending stream entries are out of order"));
            }
            let is_released = delivery.is_released() && delivery.time == 0;
            if !is_released && group.numbered(delivery.consumer).is_none() {
                return Err(corrupt("pending stream entry names an unknown consumer"));
            }
            last = Some(delivery.id);
            group.pending.push(entry);
            if is_released {
                group.add_to_owner(delivery);
            } else {
                group.pending_of(delivery.consumer).push(&delivery.id.to_bytes());
            }
            Ok(())
        })?;
        Ok(group)
    }

    /// Moves its allocations; see [`Relocation`].
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        self.pending.relocate(relocation);
        self.released.relocate(relocation);
        if let Some(index) = &mut self.idle {
            index.relocate(relocation);
        }
        let consumers = self.consumers.by_number.unshared_values_mut();
        consumers.for_each(|consumer| consumer.pending.relocate(relocation));
    }
}

impl Consumers {
    /// Adds a new consumer, and returns its unique number.
    fn add(&mut self, name: Bytes, seen: u64, active: u64) -> u64 {
        let number = self.by_number.last_key().map_or(0, |last| last + 1);
        self.name_bytes += name.len();
        self.numbers.insert(name.clone(), number);
        let pending = Sequence::default();
        self.by_number.insert(number, Consumer { name, seen, active, pending });
        number
    }
}

fn insert(pending: &mut Sequence, id: Id) {
    if let Err(place) = place(pending, id) {
        pending.insert(place, &id.to_bytes());
    }
}

fn remove(pending: &mut Sequence, id: Id) {
    if let Ok(place) = place(pending, id) {
        pending.remove(place);
    }
}
