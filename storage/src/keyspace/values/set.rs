//! The set type. Its order depends on its members and encoding, not on insertion order.
//!
//! ```text
//! set     = is a table? u8 | entry*
//! entry   = number i64 big-endian, sign bit flipped          in an intset
//! entry   = hash of the member u32 big-endian | member       in a table
//! ```
//!
//! As in Redis, a set starts as an intset. With a non-integer member, or beyond [`INTEGERS_MAX`]
//! members, it converts permanently to a table in hash order ([`members`]). Both encodings are
//! sorted by the bytes of their entries.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use bytes::Bytes;

use super::content::Content;
use super::members::{self, HEAD_BYTES};
use super::sequence::{Piece, Sequence, Sharer};
use crate::keyspace::primitives::encoding::{corrupt, read_array};
use crate::keyspace::primitives::number::parse_i64;

/// The most members of a set of integers: Redis' set-max-intset-entries.
const INTEGERS_MAX: usize = 512;
/// Numbers are in order as their bytes are once those below zero come first.
const SIGN: u64 = 1 << 63;

/// Members, each once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Set {
    entries: Sequence,
    /// Whether the entries are members by their hashes, not numbers.
    is_table: bool,
}

/// A member, where it lies.
#[derive(Debug)]
pub(crate) enum Member<'a> {
    /// Of a set of integers.
    Integer(i64),
    /// An entry of a table.
    Entry(Piece<'a>),
}

impl<'a> Member<'a> {
    /// Returns the bytes of the member.
    pub(crate) fn name(&self) -> Cow<'a, [u8]> {
        match self {
            Self::Integer(number) => Cow::Owned(number.to_string().into_bytes()),
            Self::Entry(piece) => Cow::Borrowed(&piece.as_bytes()[HEAD_BYTES..]),
        }
    }

    /// Returns the bytes of the member, to be kept.
    pub(crate) fn share(&self, sharer: &mut Sharer) -> Bytes {
        match self {
            Self::Integer(number) => number.to_string().into(),
            Self::Entry(piece) => sharer.share(piece, HEAD_BYTES..piece.as_bytes().len()),
        }
    }
}

impl Set {
    /// Returns the sequence of all entries if cursors can point into it.
    pub(crate) fn table(&self) -> Option<&Sequence> {
        self.is_table.then_some(&self.entries)
    }

    /// Returns whether it has a member.
    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.find(name).is_some_and(|place| place.is_ok())
    }

    /// Returns the member at a place in the order.
    pub(crate) fn at(&self, place: usize) -> Option<Member<'_>> {
        self.entries.get(place).map(|piece| self.member(piece))
    }

    /// Returns all members from a place on, in order.
    pub(crate) fn iter_from(&self, place: usize) -> impl Iterator<Item = Member<'_>> {
        self.entries.iter_from(place).map(|piece| self.member(piece))
    }

    fn member<'a>(&self, piece: Piece<'a>) -> Member<'a> {
        if self.is_table {
            return Member::Entry(piece);
        }
        let number = piece.as_bytes().first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
        let number = number.expect("stored entries are well-formed");
        Member::Integer((number ^ SIGN).cast_signed())
    }

    /// Adds a member, and returns whether it is new.
    pub(crate) fn add(&mut self, name: &[u8]) -> bool {
        let has_capacity = self.is_table || self.entries.len() < INTEGERS_MAX;
        let mut place = self.find(name);
        if place.is_none() || (!has_capacity && place.is_some_and(|place| place.is_err())) {
            self.become_table();
            place = self.find(name);
        }
        let Some(Err(place)) = place else { return false };
        match parse_i64(name).filter(|_| !self.is_table) {
            Some(number) => self.entries.insert(place, &number_entry(number)),
            None => self.entries.insert(place, &[&members::head(name), name].concat()),
        }
        true
    }

    /// Removes a member, and returns whether it was there.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(Ok(place)) = self.find(name) else { return false };
        self.entries.remove(place);
        true
    }

    /// Removes the members at places, which are in order.
    pub(crate) fn remove_at(&mut self, places: &[usize]) {
        for run in places.chunk_by(|place, next| place + 1 == *next).rev() {
            self.entries.remove_range(run[0]..run[0] + run.len());
        }
    }

    /// Returns the same members in the encoding that a new set would have. A table becomes an
    /// intset again if its members allow it.
    pub(crate) fn reencoded(&self) -> Self {
        // A table may become one of integers only if it is small.
        let is_kept = !self.is_table
            || self.len() > INTEGERS_MAX
            || self.iter_from(0).any(|member| parse_i64(&member.name()).is_none());
        if is_kept { self.clone() } else { self.iter_from(0).collect() }
    }

    /// Returns where a member is, or where it is to be put: nowhere, if it is no integer and the
    /// others are.
    fn find(&self, name: &[u8]) -> Option<Result<usize, usize>> {
        if self.is_table {
            let head = members::head(name);
            let compare = |entry: &[u8]| members::compare(entry, name_of, head, name);
            return Some(self.entries.search(compare));
        }
        let wanted = number_entry(parse_i64(name)?);
        Some(self.entries.search(|entry| entry.cmp(&wanted)))
    }

    fn become_table(&mut self) {
        let integers = std::mem::take(self);
        self.is_table = true;
        self.extend(integers.iter_from(0));
    }
}

impl<'a> Extend<Member<'a>> for Set {
    fn extend<I: IntoIterator<Item = Member<'a>>>(&mut self, members: I) {
        for member in members {
            self.add(&member.name());
        }
    }
}

impl<'a> FromIterator<Member<'a>> for Set {
    fn from_iter<I: IntoIterator<Item = Member<'a>>>(members: I) -> Self {
        let mut set = Self::default();
        set.extend(members);
        set
    }
}

fn number_entry(number: i64) -> [u8; 8] {
    (number.cast_unsigned() ^ SIGN).to_be_bytes()
}

fn name_of(entry: &[u8]) -> &[u8] {
    &entry[HEAD_BYTES..]
}

impl Content for Set {
    fn type_name(&self) -> &'static str {
        "set"
    }

    fn type_tag(&self) -> u8 {
        Self::TAG
    }

    fn encoding(&self) -> &'static str {
        if self.is_table { "hashtable" } else { "intset" }
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn footprint(&self) -> usize {
        self.entries.footprint()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&[u8::from(self.is_table)])?;
        self.entries.write_to(output)
    }
}

impl Set {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 4;

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let is_table = match read_array(input)? {
            [0] => false,
            [1] => true,
            [other] => return Err(corrupt(format!("invalid set encoding {other}"))),
        };
        let mut entries = Sequence::default();
        Sequence::read_from(input, |entry| {
            if is_table {
                let name = entry.get(HEAD_BYTES..);
                if name.is_none_or(|name| entry[..HEAD_BYTES] != members::head(name)) {
                    return Err(corrupt("set member does not match its hash code"));
                }
            } else if entry.len() != size_of::<i64>() {
                return Err(corrupt("intset member is not 8 bytes long"));
            } else if entries.len() >= INTEGERS_MAX {
                return Err(corrupt("intset has too many members"));
            }
            // It comes behind all others.
            if entries.search(|other| other.cmp(entry)) != Err(entries.len()) {
                return Err(corrupt("set members are out of order"));
            }
            entries.push(entry);
            Ok(())
        })?;
        if entries.is_empty() {
            return Err(corrupt("set is empty"));
        }
        Ok(Self { entries, is_table })
    }
}
