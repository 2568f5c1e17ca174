//! The list type: a sequence of byte strings.
//!
//! One encoding serves all sizes. A stored list is never empty.

use std::io::{self, Read, Write};
use std::ops::Range;

use bytes::Bytes;

use super::content::Content;
use super::relocation::Relocation;
use super::sequence::{Piece, Sequence, Sharer};
use crate::keyspace::primitives::encoding::corrupt;
use crate::keyspace::primitives::number::parse_i64;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};

/// A single popped element is copied up to this length. Sharing it would make the removal copy the
/// rest of its leaf.
const COPIED_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(crate) struct List {
    elements: Sequence,
}

/// The head or the tail of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

impl End {
    /// Parses LEFT or RIGHT.
    pub(crate) fn parse(name: &[u8]) -> Result<Self, Reply> {
        match name {
            _ if name.eq_ignore_ascii_case(b"left") => Ok(Self::Left),
            _ if name.eq_ignore_ascii_case(b"right") => Ok(Self::Right),
            _ => Err(SYNTAX),
        }
    }

    pub(crate) fn push_event(self) -> &'static str {
        if self == Self::Left { "lpush" } else { "rpush" }
    }

    pub(crate) fn pop_event(self) -> &'static str {
        if self == Self::Left { "lpop" } else { "rpop" }
    }
}

impl List {
    /// Returns whether Redis would store the elements in one listpack, of at most 8 KiB.
    pub(crate) fn fits_listpack(&self) -> bool {
        const HEADER_BYTES: usize = 7;
        let entry_bytes = |element: &[u8]| match (parse_i64(element), element.len()) {
            (Some(0..128), _) => 2,
            (Some(-4096..4096), _) => 3,
            (Some(-32_768..32_768), _) => 4,
            (Some(-8_388_608..8_388_608), _) => 5,
            (Some(number), _) => {
                if i32::try_from(number).is_ok() {
                    6
                } else {
                    10
                }
            }
            (None, length @ ..64) => length + 2,
            (None, length @ ..126) => length + 3,
            (None, length @ ..4096) => length + 4,
            (None, length) => length + 7,
        };
        let spend = |left: usize, piece: Piece<'_>| left.checked_sub(entry_bytes(piece.as_bytes()));
        self.elements.iter().try_fold(8192 - HEADER_BYTES, spend).is_some()
    }

    /// Returns the element at an index.
    pub(crate) fn at(&self, place: usize) -> Option<Piece<'_>> {
        self.elements.get(place)
    }

    /// Returns the elements from an index on, in order.
    pub(crate) fn iter_from(&self, place: usize) -> impl Iterator<Item = Piece<'_>> {
        self.elements.iter_from(place)
    }

    /// Returns the elements before an index, in reverse order.
    pub(crate) fn iter_back_from(&self, place: usize) -> impl Iterator<Item = Piece<'_>> {
        self.elements.iter_back_from(place)
    }

    /// Returns all elements, beginning at an end.
    pub(crate) fn iter_from_end(&self, end: End) -> impl Iterator<Item = Piece<'_>> {
        let forward = (end == End::Left).then(|| self.elements.iter());
        let backward = (end == End::Right).then(|| self.elements.iter_back_from(self.len()));
        forward.into_iter().flatten().chain(backward.into_iter().flatten())
    }

    /// Adds an element at the right end.
    pub(crate) fn append(&mut self, element: &[u8]) {
        self.elements.push(element);
    }

    /// Adds an element at an end.
    pub(crate) fn push(&mut self, end: End, element: &[u8]) {
        match end {
            End::Left => self.elements.insert(0, element),
            End::Right => self.append(element),
        }
    }

    /// Removes the element at an end, and returns it.
    pub(crate) fn pop(&mut self, end: End) -> Option<Bytes> {
        let place = match end {
            End::Left => 0,
            End::Right => self.len().checked_sub(1)?,
        };
        let piece = self.elements.get(place)?;
        let element = match piece.as_bytes() {
            short if short.len() <= COPIED_BYTES_MAX => Bytes::copy_from_slice(short),
            long => Sharer::default().share(&piece, 0..long.len()),
        };
        self.elements.remove(place);
        Some(element)
    }

    /// Pops up to `count` elements from an end, and returns them in pop order.
    pub(crate) fn take(&mut self, end: End, count: usize) -> Vec<Bytes> {
        let count = count.min(self.len());
        if count == 1 {
            return self.pop(end).into_iter().collect();
        }
        let mut sharer = Sharer::default();
        let pieces = self.iter_from_end(end).take(count);
        let taken = pieces.map(|piece| sharer.share(&piece, 0..piece.as_bytes().len())).collect();
        let places = match end {
            End::Left => 0..count,
            End::Right => self.len() - count..self.len(),
        };
        self.elements.remove_range(places);
        taken
    }

    /// Replaces the element at an index.
    pub(crate) fn set(&mut self, place: usize, element: &[u8]) {
        self.elements.replace(place, element);
    }

    /// Inserts an element before an index, which may be the length.
    pub(crate) fn insert(&mut self, place: usize, element: &[u8]) {
        self.elements.insert(place, element);
    }

    /// Removes all elements outside a range. Returns whether it removed any.
    pub(crate) fn trim(&mut self, kept: Range<usize>) -> bool {
        let had = self.len();
        self.elements.remove_range(kept.end..had);
        self.elements.remove_range(0..kept.start);
        self.len() < had
    }

    /// Returns the index of the first equal element.
    pub(crate) fn position(&self, element: &[u8]) -> Option<usize> {
        self.elements.position(|other| other == element)
    }

    /// Removes up to `count` equal elements, starting from an end. Returns their number.
    pub(crate) fn remove_equal(&mut self, element: &[u8], end: End, count: usize) -> usize {
        let is_equal = |(_, piece): &(usize, Piece<'_>)| piece.as_bytes() == element;
        let (first, last) = {
            let found = self.iter_from_end(end).enumerate().filter(is_equal).take(count);
            let mut places = found.map(|(steps, _)| match end {
                End::Left => steps,
                End::Right => self.len() - 1 - steps,
            });
            let Some(first) = places.next() else { return 0 };
            (first, places.last())
        };
        let Some(last) = last else {
            // This changes the leaf in place, whereas `remove_if` rebuilds it.
            self.elements.remove(first);
            return 1;
        };
        self.elements.remove_if(first.min(last)..first.max(last) + 1, |other| other == element)
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        self.elements.relocate(relocation);
    }
}

impl<N: AsRef<[u8]>> FromIterator<N> for List {
    fn from_iter<I: IntoIterator<Item = N>>(elements: I) -> Self {
        let mut list = Self::default();
        elements.into_iter().for_each(|element| list.append(element.as_ref()));
        list
    }
}

impl Content for List {
    fn type_name(&self) -> &'static str {
        "list"
    }

    fn encoding(&self) -> &'static str {
        "quicklist"
    }

    fn len(&self) -> usize {
        self.elements.len()
    }

    fn footprint(&self) -> usize {
        self.elements.footprint()
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        self.elements.write_to(output)
    }
}

impl List {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 3;

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let mut elements = Sequence::default();
        Sequence::read_from(input, |element| {
            elements.push(element);
            Ok(())
        })?;
        if elements.is_empty() {
            return Err(corrupt("list is empty"));
        }
        Ok(Self { elements })
    }
}
