//! The hash type: a map from fields to values, with an optional deadline for each field.
//!
//! As in Redis, a small hash is searched linearly. Its fields with deadlines come first, earliest
//! first, and the others follow in insertion order. Beyond [`LISTED_MAX`] fields, or with a field
//! or value longer than [`LISTED_BYTES_MAX`], it converts permanently to hash order ([`members`]).
//!
//! A hash does not know the time. Its methods include expired fields; [`Hash::live`] hides them.

mod expiry;
mod field;
mod live;

use std::io::{self, Read, Write};

use super::content::Content;
use super::members::{self, HEAD_BYTES};
use super::sequence::{Piece, Sequence};
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::encoding::{corrupt, read_array};
use crate::keyspace::values::relocation::Relocation;
use expiry::FieldDeadlines;
pub(crate) use field::Field;
use field::{checked_name_range, name_of};
pub(crate) use live::LiveHash;

/// The most fields of a small hash, and the most bytes of a field or value in it: Redis'
/// `hash-max-listpack-entries` and `hash-max-listpack-value`.
const LISTED_MAX: usize = 512;
const LISTED_BYTES_MAX: usize = 64;

/// The bits of the first byte in a snapshot.
const ORDERED_FLAG: u8 = 1;
const DEADLINES_FLAG: u8 = 2;

/// Fields and their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hash {
    entries: Sequence,
    encoding: HashEncoding,
    /// `None` if no field has a deadline.
    deadlines: Option<Box<FieldDeadlines>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum HashEncoding {
    #[default]
    Listed,
    /// A small hash in which a field has, or once had, a deadline.
    ListedWithDeadlines,
    /// The order of [`members`].
    Ordered,
}

impl Hash {
    /// Returns the sequence of all entries if cursors can point into it.
    pub(crate) fn ordered(&self) -> Option<&Sequence> {
        self.is_ordered().then_some(&self.entries)
    }

    fn is_ordered(&self) -> bool {
        self.encoding == HashEncoding::Ordered
    }

    /// Returns a view without the fields that have expired at `time`.
    pub(crate) fn live(&self, time: u64) -> LiveHash<'_> {
        LiveHash::new(self, time)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        if self.is_ordered() {
            let (_, entry) = members::find(&self.entries, name_of, name).ok()?;
            return Some(self.field(entry));
        }
        self.at(self.find(name).ok()?)
    }

    /// Returns the field in an entry of [`Hash::ordered`].
    pub(crate) fn field<'a>(&'a self, entry: Piece<'a>) -> Field<'a> {
        Field::new(entry, self.deadlines.as_deref())
    }

    /// Returns the field at a position in storage order.
    pub(crate) fn at(&self, position: usize) -> Option<Field<'_>> {
        self.entries.get(position).map(|entry| self.field(entry))
    }

    /// Returns all fields from a position on, in storage order.
    pub(crate) fn iter_from(&self, position: usize) -> impl Iterator<Item = Field<'_>> {
        self.entries.iter_from(position).map(|entry| self.field(entry))
    }

    /// Sets a field's value and clears its deadline. Returns whether the field is new.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.set_with_deadline(name, value, None)
    }

    /// Sets a field's value and deadline. Returns whether the field is new.
    pub(crate) fn set_with_deadline(
        &mut self,
        name: &[u8],
        value: &[u8],
        deadline: Option<Deadline>,
    ) -> bool {
        let is_new = self.set_keeping_deadline(name, value);
        self.change_deadline(name, deadline);
        is_new
    }

    /// Sets a field's value. Returns whether the field is new.
    pub(crate) fn set_keeping_deadline(&mut self, name: &[u8], value: &[u8]) -> bool {
        let is_long = name.len() > LISTED_BYTES_MAX || value.len() > LISTED_BYTES_MAX;
        if is_long && !self.is_ordered() {
            self.put_in_order();
        }
        let mut position = self.find(name);
        if position.is_err() && !self.is_ordered() && self.entries.len() >= LISTED_MAX {
            self.put_in_order();
            position = self.find(name);
        }
        let entry = field::encode(name, value);
        match position {
            Ok(position) => self.entries.replace(position, &entry),
            Err(position) => self.entries.insert(position, &entry),
        }
        position.is_err()
    }

    /// Sets or clears a field's deadline. Returns whether the field exists.
    pub(crate) fn set_deadline(&mut self, name: &[u8], deadline: Option<Deadline>) -> bool {
        let exists = self.find(name).is_ok();
        if exists {
            self.change_deadline(name, deadline);
        }
        exists
    }

    /// Removes a field, and returns whether it was there.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let Ok(position) = self.find(name) else { return false };
        self.index_deadline(name, None);
        self.entries.remove(position);
        true
    }

    /// Returns the number of fields that have expired at `time`, in O(log n).
    pub(crate) fn count_expired(&self, time: u64) -> usize {
        self.deadlines.as_ref().map_or(0, |deadlines| deadlines.by_time().count_due(time))
    }

    /// Removes up to `limit` fields that have expired at `time`, earliest first. Returns their
    /// names.
    pub(crate) fn remove_expired(&mut self, time: u64, limit: usize) -> Vec<Vec<u8>> {
        let mut names = self.expired_names(time, limit);
        names.retain(|name| self.remove(name));
        names
    }

    /// Returns the names of up to `limit` fields that have expired at `time`, the earliest first.
    pub(crate) fn expired_names(&self, time: u64, limit: usize) -> Vec<Vec<u8>> {
        let Some(deadlines) = &self.deadlines else { return Vec::new() };
        let due = deadlines.by_time().iter().take_while(|(deadline, _)| *deadline <= time);
        due.take(limit).map(|(_, name)| name.to_vec()).collect()
    }

    /// Moves every relative deadline by `by_ms`.
    pub(crate) fn shift_deadlines(&mut self, by_ms: i64) {
        let Some(old) = self.deadlines.clone() else { return };
        // The order of a small hash changes only if some deadlines stay.
        let keeps_order = !old.iter().any(|(deadline, _)| deadline.is_absolute());
        for (deadline, name) in old.iter() {
            if keeps_order {
                self.index_deadline(name, Some(deadline.shifted(by_ms)));
            } else {
                self.change_deadline(name, Some(deadline.shifted(by_ms)));
            }
        }
    }

    /// Sets the deadline of an existing field. In a small hash that moves the field.
    fn change_deadline(&mut self, name: &[u8], deadline: Option<Deadline>) {
        if !self.index_deadline(name, deadline) || self.is_ordered() {
            return;
        }
        self.encoding = HashEncoding::ListedWithDeadlines;
        let old = self.find(name).expect("the field exists");
        let entry = self.entries.get(old).expect("the field exists").as_bytes().to_vec();
        self.entries.remove(old);
        let count_earlier =
            |it: Deadline| it.ms().checked_sub(1).map_or(0, |it| self.count_expired(it));
        self.entries.insert(deadline.map_or(self.entries.len(), count_earlier), &entry);
    }

    /// Returns whether the time of the deadline has changed.
    #[inline]
    fn index_deadline(&mut self, name: &[u8], deadline: Option<Deadline>) -> bool {
        if deadline.is_none() && self.deadlines.is_none() {
            return false;
        }
        let has_changed = self.deadlines.get_or_insert_default().set(name, deadline);
        self.deadlines.take_if(|deadlines| deadlines.is_empty());
        has_changed
    }

    /// Returns the position of a field, or the position at which to insert it.
    fn find(&self, name: &[u8]) -> Result<usize, usize> {
        if self.is_ordered() {
            return members::search(&self.entries, name_of, name);
        }
        let head = members::head(name);
        let is_same = |entry: &[u8]| entry[..HEAD_BYTES] == head && name_of(entry) == name;
        self.entries.position(is_same).ok_or(self.entries.len())
    }

    fn put_in_order(&mut self) {
        let listed = std::mem::take(&mut self.entries);
        self.encoding = HashEncoding::Ordered;
        for field in listed.iter().map(|entry| Field::new(entry, None)) {
            self.set_keeping_deadline(field.name(), field.value());
        }
    }

    fn flags(&self) -> u8 {
        match self.encoding {
            HashEncoding::Listed => 0,
            HashEncoding::ListedWithDeadlines => DEADLINES_FLAG,
            HashEncoding::Ordered if self.deadlines.is_some() => ORDERED_FLAG | DEADLINES_FLAG,
            HashEncoding::Ordered => ORDERED_FLAG,
        }
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        self.entries.relocate(relocation);
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.relocate(relocation);
        }
    }
}

impl Content for Hash {
    fn type_name(&self) -> &'static str {
        "hash"
    }

    fn encoding(&self) -> &'static str {
        match self.encoding {
            HashEncoding::Listed => "listpack",
            HashEncoding::ListedWithDeadlines => "listpackex",
            HashEncoding::Ordered => "hashtable",
        }
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn footprint(&self) -> usize {
        self.entries.footprint() + self.deadlines.as_ref().map_or(0, |it| it.footprint())
    }

    fn next_deadline(&self) -> Option<u64> {
        self.deadlines.as_ref()?.by_time().first()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&[self.flags()])?;
        self.entries.write_to(output)?;
        match &self.deadlines {
            Some(deadlines) => deadlines.write_to(output),
            None if self.flags() & DEADLINES_FLAG == 0 => Ok(()),
            None => FieldDeadlines::default().write_to(output),
        }
    }
}

impl Hash {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 2;

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let [flags] = read_array(input)?;
        let encoding = match flags {
            0 => HashEncoding::Listed,
            DEADLINES_FLAG => HashEncoding::ListedWithDeadlines,
            _ if flags & !DEADLINES_FLAG == ORDERED_FLAG => HashEncoding::Ordered,
            _ => return Err(corrupt(format!("invalid hash encoding {flags}"))),
        };
        let mut hash = Self { encoding, ..Self::default() };
        Sequence::read_from(input, |entry| hash.push_checked(entry))?;
        if hash.entries.is_empty() {
            return Err(corrupt("hash is empty"));
        }
        if flags & DEADLINES_FLAG != 0 {
            let deadlines = FieldDeadlines::read_from(input, |name| hash.find(name).is_ok())?;
            hash.deadlines = (!deadlines.is_empty()).then(|| Box::new(deadlines));
        }
        if hash.flags() != flags {
            return Err(corrupt("hash is flagged to have field deadlines, but has none"));
        }
        Ok(hash)
    }

    /// Appends an entry of a snapshot.
    fn push_checked(&mut self, entry: &[u8]) -> io::Result<()> {
        let len = self.entries.len();
        if !self.is_ordered() && len >= LISTED_MAX {
            return Err(corrupt("too many fields for the small hash encoding"));
        }
        let Some(name) = checked_name_range(entry).map(|range| &entry[range]) else {
            return Err(corrupt("hash entry has no field name"));
        };
        if entry[..HEAD_BYTES] != members::head(name) {
            return Err(corrupt("hash field does not match its hash code"));
        }
        if self.find(name) != Err(len) {
            return Err(corrupt("hash fields are duplicated or out of order"));
        }
        self.entries.push(entry);
        Ok(())
    }
}
