//! The stored form of one hash field.
//!
//! ```text
//! entry = hash of the name u32 big-endian | length of the name varint | name | value
//! ```

use std::ops::Range;

use bytes::Bytes;

use super::expiry::FieldDeadlines;
use crate::keyspace::primitives::varint;
use crate::keyspace::values::members::{self, HEAD_BYTES};
use crate::keyspace::values::sequence::{Piece, Sharer};

/// A field, borrowed from its hash.
#[derive(Debug)]
pub(crate) struct Field<'a> {
    piece: Piece<'a>,
    name: Range<usize>,
    deadlines: Option<&'a FieldDeadlines>,
}

impl<'a> Field<'a> {
    pub(super) fn new(piece: Piece<'a>, deadlines: Option<&'a FieldDeadlines>) -> Self {
        let name = name_range(piece.as_bytes());
        Self { piece, name, deadlines }
    }

    pub(crate) fn name(&self) -> &'a [u8] {
        &self.piece.as_bytes()[self.name.clone()]
    }

    pub(crate) fn value(&self) -> &'a [u8] {
        &self.piece.as_bytes()[self.name.end..]
    }

    /// Returns when the field expires, in Unix milliseconds of log time.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.deadlines?.get(self.name())
    }

    /// Returns whether the field is visible at a time. At its deadline it has expired.
    pub(crate) fn is_live(&self, time: u64) -> bool {
        !self.deadlines.is_some_and(|deadlines| deadlines.by_time().is_due(time))
            || self.deadline().is_none_or(|deadline| time < deadline)
    }

    /// Returns the name, in a form that a reply can share.
    #[inline]
    pub(crate) fn name_piece(&self) -> Piece<'a> {
        self.piece.part(self.name.clone())
    }

    /// Returns the value as bytes that can outlive the hash.
    pub(crate) fn share_value(&self, sharer: &mut Sharer) -> Bytes {
        sharer.share(&self.piece, self.name.end..self.piece.as_bytes().len())
    }

    /// Returns the value, in a form that a reply can share.
    #[inline]
    pub(crate) fn value_piece(&self) -> Piece<'a> {
        self.piece.part(self.name.end..self.piece.as_bytes().len())
    }
}

pub(super) fn encode(name: &[u8], value: &[u8]) -> Vec<u8> {
    let bytes = HEAD_BYTES + varint::len(name.len()) + name.len() + value.len();
    let mut entry = Vec::with_capacity(bytes);
    entry.extend_from_slice(&members::head(name));
    varint::put_bytes(&mut entry, name);
    entry.extend_from_slice(value);
    entry
}

pub(super) fn name_of(entry: &[u8]) -> &[u8] {
    &entry[name_range(entry)]
}

fn name_range(entry: &[u8]) -> Range<usize> {
    checked_name_range(entry).expect("stored entries are well-formed")
}

/// Returns the position of the name in an entry, or `None` if the entry is malformed.
pub(super) fn checked_name_range(entry: &[u8]) -> Option<Range<usize>> {
    let (length, rest) = varint::take(entry.get(HEAD_BYTES..)?).ok()?;
    let start = entry.len() - rest.len();
    (length <= rest.len()).then_some(start..start + length)
}
