//! The hash type: a map from fields to values.
//!
//! ```text
//! entry = hash of the field u32 big-endian | length of the field varint | field | value
//! ```
//!
//! As in Redis, a small hash keeps insertion order and is searched linearly. Beyond [`LISTED_MAX`]
//! fields, or with a field or value longer than [`LISTED_BYTES_MAX`], it converts permanently to
//! hash order ([`members`]).

use std::io::{self, Read, Write};
use std::ops::Range;

use bytes::Bytes;

use super::content::Content;
use super::members::{self, HEAD_BYTES};
use super::sequence::{Piece, Sequence, Sharer};
use crate::keyspace::primitives::encoding::{corrupt, read_array};
use crate::keyspace::primitives::varint;

/// The most fields of a list, and bytes of a field or value in it: Redis' hash-max-listpack-entries
/// and -value.
const LISTED_MAX: usize = 512;
const LISTED_BYTES_MAX: usize = 64;

/// Fields and their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hash {
    entries: Sequence,
    /// Whether the entries are in the order of `members`.
    is_ordered: bool,
}

/// A field and its value, where they lie.
#[derive(Debug)]
pub(crate) struct Field<'a> {
    piece: Piece<'a>,
    name: Range<usize>,
}

impl<'a> Field<'a> {
    pub(crate) fn new(piece: Piece<'a>) -> Self {
        let name = name_range(piece.as_bytes());
        Self { piece, name }
    }

    pub(crate) fn name(&self) -> &'a [u8] {
        &self.piece.as_bytes()[self.name.clone()]
    }

    pub(crate) fn value(&self) -> &'a [u8] {
        &self.piece.as_bytes()[self.name.end..]
    }

    /// Returns the name, to be kept.
    pub(crate) fn share_name(&self, sharer: &mut Sharer) -> Bytes {
        sharer.share(&self.piece, self.name.clone())
    }

    /// Returns the value, to be kept.
    pub(crate) fn share_value(&self, sharer: &mut Sharer) -> Bytes {
        sharer.share(&self.piece, self.name.end..self.piece.as_bytes().len())
    }
}

impl Hash {
    /// Returns the sequence of all entries if cursors can point into it.
    pub(crate) fn ordered(&self) -> Option<&Sequence> {
        self.is_ordered.then_some(&self.entries)
    }

    /// Returns a field.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        self.at(self.find(name).ok()?)
    }

    /// Returns the field at a place in the order.
    pub(crate) fn at(&self, place: usize) -> Option<Field<'_>> {
        self.entries.get(place).map(Field::new)
    }

    /// Returns all fields from a place on, in order.
    pub(crate) fn iter_from(&self, place: usize) -> impl Iterator<Item = Field<'_>> {
        self.entries.iter_from(place).map(Field::new)
    }

    /// Gives a field a value, and returns whether it is new.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        let is_long = name.len() > LISTED_BYTES_MAX || value.len() > LISTED_BYTES_MAX;
        if is_long && !self.is_ordered {
            self.put_in_order();
        }
        let mut place = self.find(name);
        if place.is_err() && !self.is_ordered && self.entries.len() >= LISTED_MAX {
            self.put_in_order();
            place = self.find(name);
        }
        let entry = entry(name, value);
        match place {
            Ok(place) => self.entries.replace(place, &entry),
            Err(place) => self.entries.insert(place, &entry),
        }
        place.is_err()
    }

    /// Removes a field, and returns whether it was there.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let place = self.find(name);
        if let Ok(place) = place {
            self.entries.remove(place);
        }
        place.is_ok()
    }

    /// Returns where a field is, or where it is to be put.
    fn find(&self, name: &[u8]) -> Result<usize, usize> {
        let head = members::head(name);
        if self.is_ordered {
            return self.entries.search(|entry| members::compare(entry, name_of, head, name));
        }
        let is_same = |piece: Piece<'_>| {
            let entry = piece.as_bytes();
            entry[..HEAD_BYTES] == head && name_of(entry) == name
        };
        self.entries.iter().position(is_same).ok_or(self.entries.len())
    }

    fn put_in_order(&mut self) {
        let listed = std::mem::take(self);
        self.is_ordered = true;
        for field in listed.iter_from(0) {
            self.set(field.name(), field.value());
        }
    }
}

fn entry(name: &[u8], value: &[u8]) -> Vec<u8> {
    let bytes = HEAD_BYTES + varint::len(name.len()) + name.len() + value.len();
    let mut entry = Vec::with_capacity(bytes);
    entry.extend_from_slice(&members::head(name));
    varint::put(&mut entry, name.len());
    entry.extend_from_slice(name);
    entry.extend_from_slice(value);
    entry
}

fn name_of(entry: &[u8]) -> &[u8] {
    &entry[name_range(entry)]
}

/// Returns where the name is in an entry; behind it is the value.
fn name_range(entry: &[u8]) -> Range<usize> {
    checked_name_range(entry).expect("stored entries are well-formed")
}

fn checked_name_range(entry: &[u8]) -> Option<Range<usize>> {
    let (length, rest) = varint::take(entry.get(HEAD_BYTES..)?).ok()?;
    let start = entry.len() - rest.len();
    (length <= rest.len()).then_some(start..start + length)
}

impl Content for Hash {
    fn type_name(&self) -> &'static str {
        "hash"
    }

    fn type_tag(&self) -> u8 {
        Self::TAG
    }

    fn encoding(&self) -> &'static str {
        if self.is_ordered { "hashtable" } else { "listpack" }
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn footprint(&self) -> usize {
        self.entries.footprint()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&[u8::from(self.is_ordered)])?;
        self.entries.write_to(output)
    }
}

impl Hash {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 2;

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let is_ordered = match read_array(input)? {
            [0] => false,
            [1] => true,
            [other] => return Err(corrupt(format!("invalid hash encoding {other}"))),
        };
        let mut hash = Self { entries: Sequence::default(), is_ordered };
        Sequence::read_from(input, |entry| {
            if !is_ordered && hash.entries.len() >= LISTED_MAX {
                return Err(corrupt("too many fields for the small hash encoding"));
            }
            let Some(name) = checked_name_range(entry).map(|range| &entry[range]) else {
                return Err(corrupt("hash entry has no field name"));
            };
            if entry[..HEAD_BYTES] != members::head(name) {
                return Err(corrupt("hash field does not match its hash code"));
            }
            // In order it comes behind all others; in a list it is one that is not there yet.
            if hash.find(name) != Err(hash.entries.len()) {
                return Err(corrupt("hash fields are duplicated or out of order"));
            }
            hash.entries.push(entry);
            Ok(())
        })?;
        if hash.entries.is_empty() {
            return Err(corrupt("hash is empty"));
        }
        Ok(hash)
    }
}
