//! Work estimates for command specs, counted in collection elements visited.

use crate::keyspace::db::reader::Reader;

/// Returns the most elements that a call visits, given its arguments and the number in its keys.
pub(crate) type WorkEstimate = fn(&[&[u8]], usize) -> usize;

/// Returns the elements that a call visits, if a short look at its keys can tell.
pub(crate) type ElementCount = fn(&Reader<'_>, &[&[u8]]) -> Option<usize>;

/// Returns the end of the bytes that a call edits, given its arguments and the string's length.
pub(crate) type EditEnd = fn(&[&[u8]], usize) -> usize;

/// Returns the most stream entries that a call delivers, given its arguments.
pub(crate) type DeliveryCount = fn(&[&[u8]]) -> usize;

/// Visits every element.
pub(crate) const WHOLE: WorkEstimate = |_, elements| elements;

/// This many bytes of a string count as one element.
pub(crate) const BYTES_PER_ELEMENT: usize = 1 << 10;

/// Estimates an edit of the first `reach` bytes of a string. A shared string is copied first, and a
/// gap is filled with zeros.
pub(crate) fn edit(elements: usize, reach: usize) -> usize {
    elements.max(reach / BYTES_PER_ELEMENT)
}
