//! Binary search by stream ID, in any sequence whose entries begin with an ID.

use std::ops::Range;

use super::id::Id;
use crate::keyspace::values::sequence::{Piece, Sequence};

pub(super) fn entry(entries: &Sequence, id: Id) -> Option<Piece<'_>> {
    entries.get(place(entries, id).ok()?)
}

/// Returns the position of an ID, or the position at which to insert it.
pub(crate) fn place(entries: &Sequence, id: Id) -> Result<usize, usize> {
    entries.search_by_prefix(|ms| ms.cmp(&id.ms), |entry| Id::of(entry).cmp(&id))
}

/// Returns the positions in an ID range, which is empty if the IDs are reversed.
pub(crate) fn places(entries: &Sequence, start: Id, end: Id) -> Range<usize> {
    between(place(entries, start), place(entries, end))
}

/// Returns the positions in an ID range, given the results of a search for both of its ends.
pub(super) fn between(start: Result<usize, usize>, end: Result<usize, usize>) -> Range<usize> {
    let start = start.unwrap_or_else(|place| place);
    let end = end.map_or_else(|place| place, |place| place + 1);
    start..end.max(start)
}
