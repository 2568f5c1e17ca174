//! Binary search by stream ID, in any sequence whose entries begin with an ID.

use std::ops::Range;

use super::id::{ID_BYTES, Id};
use crate::keyspace::values::sequence::{Piece, Sequence};

pub(crate) fn entry(entries: &Sequence, id: Id) -> Option<Piece<'_>> {
    entries.get(place(entries, id).ok()?)
}

/// Returns the position of an ID, or the position at which to insert it.
pub(crate) fn place(entries: &Sequence, id: Id) -> Result<usize, usize> {
    let bytes = id.to_bytes();
    entries.search(|entry| entry[..ID_BYTES].cmp(&bytes))
}

/// Returns the positions in an ID range, which is empty if the IDs are reversed.
pub(crate) fn places(entries: &Sequence, start: Id, end: Id) -> Range<usize> {
    let start = place(entries, start).unwrap_or_else(|place| place);
    let end = place(entries, end).map_or_else(|place| place, |place| place + 1);
    start..end.max(start)
}
