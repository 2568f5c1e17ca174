//! The set type, in the three encodings of Redis.
//!
//! ```text
//! set     = encoding u8 | entry*                             0 intset, 1 table, 2 listpack
//! entry   = number i64 big-endian, sign bit flipped          in an intset
//! entry   = hash of the member u32 big-endian | member       otherwise
//! ```
//!
//! A set starts as an intset, in numeric order. A non-integer member converts a small one to a
//! listpack, in insertion order, which exists from feature level 4. Any set that outgrows its
//! encoding converts permanently to a table in hash order ([`members`]).

use std::borrow::Cow;
use std::io::{self, Read, Write};

use bytes::Bytes;

use super::content::Content;
use super::members::{self, HEAD_BYTES, Merge};
use super::relocation::Relocation;
use super::sequence::{Piece, Sequence, Sharer};
use crate::keyspace::primitives::encoding::{corrupt, read_array};
use crate::keyspace::primitives::number::parse_i64;

/// The most members of an intset: Redis' `set-max-intset-entries`.
const INTEGERS_MAX: usize = 512;
/// Redis' set-max-listpack-entries and set-max-listpack-value.
const LISTPACK_MAX: usize = 128;
const LISTPACK_BYTES_MAX: usize = 64;
/// Flipping the sign bit makes the byte order of integers match their numeric order.
const SIGN: u64 = 1 << 63;

#[derive(Clone, Debug, Default)]
pub(crate) struct Set {
    entries: Sequence,
    encoding: SetEncoding,
}

/// The values are stored in snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SetEncoding {
    #[default]
    Intset = 0,
    Table = 1,
    Listpack = 2,
}

/// Whether a change may create a listpack, which depends on the feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listpacks {
    Allowed,
    Forbidden,
}

#[derive(Debug)]
pub(crate) enum Member<'a> {
    /// A member of an intset.
    Integer(i64),
    /// An entry of a table or listpack.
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

    /// Returns the member as bytes that can outlive the set.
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
        (self.encoding == SetEncoding::Table).then_some(&self.entries)
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.find(name).is_some_and(|place| place.is_ok())
    }

    /// Returns a function that tells whether this set has a member of `other`. It must get those
    /// members in storage order.
    pub(crate) fn has_member_of<'a>(
        &'a self,
        other: &Self,
    ) -> impl FnMut(&Member<'_>) -> bool + use<'a> {
        let table = self.table().filter(|_| other.table().is_some());
        let mut merge = table.and_then(|entries| Merge::new(entries, name_of, other.len()));
        move |member| match (&mut merge, member) {
            (Some(merge), Member::Entry(piece)) => {
                let entry = piece.as_bytes();
                merge.find(members::hash_of(entry), name_of(entry)).is_some()
            }
            _ => self.contains(&member.name()),
        }
    }

    /// Returns the member at a position in storage order.
    pub(crate) fn at(&self, place: usize) -> Option<Member<'_>> {
        self.entries.get(place).map(|piece| self.member(piece))
    }

    /// Returns the members from a position on, in storage order.
    pub(crate) fn iter_from(&self, place: usize) -> impl Iterator<Item = Member<'_>> {
        self.entries.iter_from(place).map(|piece| self.member(piece))
    }

    fn member<'a>(&self, piece: Piece<'a>) -> Member<'a> {
        if self.encoding != SetEncoding::Intset {
            return Member::Entry(piece);
        }
        let number = piece.as_bytes().first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
        let number = number.expect("stored entries are well-formed");
        Member::Integer((number ^ SIGN).cast_signed())
    }

    /// Adds a member as below feature level 4, and returns whether it is new.
    pub(crate) fn add(&mut self, name: &[u8]) -> bool {
        self.insert(name, Listpacks::Forbidden)
    }

    /// Adds a member, and returns whether it is new.
    pub(crate) fn insert(&mut self, name: &[u8], listpacks: Listpacks) -> bool {
        let mut place = self.find(name);
        if place.is_some_and(|place| place.is_ok()) {
            return false;
        }
        let fits_listpack = self.len() < LISTPACK_MAX && name.len() <= LISTPACK_BYTES_MAX;
        let encoding = match self.encoding {
            SetEncoding::Intset if place.is_some() && self.len() < INTEGERS_MAX => {
                SetEncoding::Intset
            }
            SetEncoding::Intset if listpacks == Listpacks::Forbidden => SetEncoding::Table,
            SetEncoding::Intset | SetEncoding::Listpack if fits_listpack => SetEncoding::Listpack,
            _ => SetEncoding::Table,
        };
        if encoding != self.encoding {
            *self = Self::encoded(encoding, self.iter_from(0), listpacks);
            place = self.find(name);
        }
        let Some(Err(place)) = place else { return false };
        match parse_i64(name).filter(|_| encoding == SetEncoding::Intset) {
            Some(number) => self.entries.insert(place, &number_entry(number)),
            None => self.entries.insert(place, &[&members::head(name), name].concat()),
        }
        true
    }

    /// Adds members in order.
    pub(crate) fn extend<'a>(
        &mut self,
        members: impl Iterator<Item = Member<'a>>,
        listpacks: Listpacks,
    ) {
        for member in members {
            self.insert(&member.name(), listpacks);
        }
    }

    /// Converts to a table before one command adds more names than the encoding can hold, as Redis
    /// does since 7.2. Changes nothing if all of them are members.
    pub(crate) fn reserve(&mut self, names: &[&[u8]]) {
        let capacity = match self.encoding {
            SetEncoding::Table => return,
            SetEncoding::Intset if self.len() > 0 => INTEGERS_MAX,
            SetEncoding::Intset if names.first().and_then(|it| parse_i64(it)).is_some() => {
                INTEGERS_MAX
            }
            SetEncoding::Intset | SetEncoding::Listpack => LISTPACK_MAX,
        };
        if names.len() > capacity && !names.iter().all(|name| self.contains(name)) {
            *self = Self::encoded(SetEncoding::Table, self.iter_from(0), Listpacks::Allowed);
        }
    }

    /// Returns the members in the smallest encoding. A listpack keeps their order.
    pub(crate) fn smallest(
        names: impl Iterator<Item = impl AsRef<[u8]>>,
        listpacks: Listpacks,
    ) -> Self {
        let mut set = Self::default();
        if listpacks == Listpacks::Allowed {
            set.encoding = SetEncoding::Listpack;
        }
        for name in names {
            set.insert(name.as_ref(), listpacks);
        }
        if set.fits_intset() { set.reencoded(listpacks) } else { set }
    }

    /// Adds members to an empty set that starts in the given encoding.
    fn encoded<'a>(
        encoding: SetEncoding,
        members: impl Iterator<Item = Member<'a>>,
        listpacks: Listpacks,
    ) -> Self {
        let mut set = Self { entries: Sequence::default(), encoding };
        set.extend(members, listpacks);
        set
    }

    fn fits_intset(&self) -> bool {
        self.len() <= INTEGERS_MAX
            && self.iter_from(0).all(|member| parse_i64(&member.name()).is_some())
    }

    /// Removes a member, and returns whether it was there.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(Ok(place)) = self.find(name) else { return false };
        self.entries.remove(place);
        true
    }

    /// Removes the members at these positions, which must be ascending.
    pub(crate) fn remove_at(&mut self, places: &[usize]) {
        for run in places.chunk_by(|place, next| place + 1 == *next).rev() {
            self.entries.remove_range(run[0]..run[0] + run.len());
        }
    }

    /// Returns the same members in the encoding that they would get if they were added one by one.
    pub(crate) fn reencoded(&self, listpacks: Listpacks) -> Self {
        let may_be_listpack = listpacks == Listpacks::Allowed && self.len() <= LISTPACK_MAX;
        if self.encoding == SetEncoding::Intset || !(may_be_listpack || self.fits_intset()) {
            return self.clone();
        }
        Self::encoded(SetEncoding::Intset, self.iter_from(0), listpacks)
    }

    /// Shrinks the encoding after SPOP has taken most members.
    pub(crate) fn shrink(&mut self, listpacks: Listpacks) {
        if listpacks == Listpacks::Forbidden {
            *self = self.reencoded(listpacks);
        } else if self.encoding == SetEncoding::Table && self.len() <= LISTPACK_MAX {
            *self = Self::encoded(SetEncoding::Listpack, self.iter_from(0), listpacks);
        }
    }

    /// Returns whether only a table can hold this many members.
    pub(crate) fn is_large(&self) -> bool {
        self.len() > INTEGERS_MAX
    }

    /// Returns the position of a member, or where to insert it. `None` if an intset cannot hold it.
    fn find(&self, name: &[u8]) -> Option<Result<usize, usize>> {
        Some(match self.encoding {
            SetEncoding::Intset => {
                let wanted = number_entry(parse_i64(name)?);
                self.entries.search(|entry| entry.cmp(&wanted))
            }
            SetEncoding::Table => members::search(&self.entries, name_of, name),
            SetEncoding::Listpack => {
                let head = members::head(name);
                let is_same = |entry: &[u8]| entry[..HEAD_BYTES] == head && name_of(entry) == name;
                self.entries.position(is_same).ok_or(self.len())
            }
        })
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        self.entries.relocate(relocation);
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

    fn encoding(&self) -> &'static str {
        match self.encoding {
            SetEncoding::Intset => "intset",
            SetEncoding::Table => "hashtable",
            SetEncoding::Listpack => "listpack",
        }
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn footprint(&self) -> usize {
        self.entries.footprint()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&[self.encoding as u8])?;
        self.entries.write_to(output)
    }
}

impl Set {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 4;

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let encoding = match read_array(input)? {
            [0] => SetEncoding::Intset,
            [1] => SetEncoding::Table,
            [2] => SetEncoding::Listpack,
            [other] => return Err(corrupt(format!("invalid set encoding {other}"))),
        };
        let mut entries = Sequence::default();
        Sequence::read_from(input, |entry| {
            if encoding != SetEncoding::Intset {
                let name = entry.get(HEAD_BYTES..);
                if name.is_none_or(|name| entry[..HEAD_BYTES] != members::head(name)) {
                    return Err(corrupt("set member does not match its hash code"));
                }
            } else if entry.len() != size_of::<i64>() {
                return Err(corrupt("intset member is not 8 bytes long"));
            } else if entries.len() >= INTEGERS_MAX {
                return Err(corrupt("intset has too many members"));
            }
            if encoding == SetEncoding::Listpack {
                if entries.len() >= LISTPACK_MAX || name_of(entry).len() > LISTPACK_BYTES_MAX {
                    return Err(corrupt("set is too large for a listpack"));
                } else if entries.iter().any(|other| other.as_bytes() == entry) {
                    return Err(corrupt("set has a duplicate member"));
                }
            } else if entries.search(|other| other.cmp(entry)) != Err(entries.len()) {
                return Err(corrupt("set members are out of order"));
            }
            entries.push(entry);
            Ok(())
        })?;
        if entries.is_empty() {
            return Err(corrupt("set is empty"));
        }
        Ok(Self { entries, encoding })
    }
}
