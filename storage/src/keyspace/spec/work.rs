//! Work estimates for command specs, counted in collection elements visited.

use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::number::parse_i64;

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

/// A search that stops at a limit is tried on this many elements, to see whether it ends soon.
const PROBED: usize = 256;

/// Refines the `work` of a search of `elements` elements that stops at a limit. `ends_within` runs
/// it on a given number of them, and returns whether it has reached the limit.
pub(crate) fn probed(
    work: usize,
    elements: usize,
    ends_within: impl FnOnce(usize) -> bool,
) -> usize {
    // The probe runs on the event loop, and would add too much to a search that is short anyway.
    const FACTOR: usize = 4;
    let each = work / elements.max(1);
    let is_worth_it = work > FACTOR * PROBED && elements > PROBED && each <= FACTOR;
    if is_worth_it && ends_within(PROBED) { each * PROBED } else { work }
}

/// Returns the work of copying and hashing `count` elements, if they are few. `bytes` adds up their
/// lengths, because an average would miss a few long ones.
pub(crate) fn of_copies(count: usize, bytes: impl FnOnce() -> usize) -> Option<usize> {
    (count <= 4 * PROBED).then(|| count + bytes() / BYTES_PER_ELEMENT)
}

/// Estimates an edit of the first `reach` bytes of a string. A shared string is copied first, and a
/// gap is filled with zeros.
pub(crate) fn edit(elements: usize, reach: usize) -> usize {
    elements.max(reach / BYTES_PER_ELEMENT)
}

/// Counts the work of an intersection. It looks up each member of the key with the fewest members
/// in all keys.
pub(crate) fn of_intersection(reader: &Reader<'_>, keys: &[&[u8]]) -> Option<usize> {
    let smallest = keys.iter().min_by_key(|key| reader.elements(key).unwrap_or(0))?;
    collection_size(reader, smallest)?.checked_mul(keys.len())
}

/// Counts the work of SINTERCARD or ZINTERCARD. `found` counts the common members, up to `limit`,
/// among a given number of members of the smallest key.
pub(crate) fn of_limited_intersection(
    reader: &Reader<'_>,
    args: &[&[u8]],
    limit: usize,
    found: impl FnOnce(usize) -> usize,
) -> Option<usize> {
    let keys = numbered_keys(args)?;
    let members = keys.iter().map(|key| reader.elements(key).unwrap_or(0)).min()?;
    let ends_within = |visited| limit <= visited && found(visited) == limit;
    Some(probed(of_intersection(reader, keys)?, members, ends_within))
}

/// Counts the work of a difference. It looks up each member of the first key in all keys, or else
/// the members of a key that has no more than the first.
pub(crate) fn of_difference(reader: &Reader<'_>, keys: &[&[u8]]) -> Option<usize> {
    let (first, others) = keys.split_first()?;
    let (work, members) = (collection_size(reader, first)?, reader.elements(first));
    let mut smaller = others.iter().filter(|key| reader.elements(key) <= members);
    smaller.try_fold(work.checked_mul(keys.len())?, |work, key| {
        work.checked_add(collection_size(reader, key)?)
    })
}

/// Returns the keys that follow their number, as in SINTERCARD.
pub(crate) fn numbered_keys<'s, 'a>(args: &'s [&'a [u8]]) -> Option<&'s [&'a [u8]]> {
    let count = usize::try_from(parse_i64(args.first()?)?).ok()?;
    args[1..].get(..count)
}

/// Returns the size of a key in elements, or `None` for a string.
fn collection_size(reader: &Reader<'_>, key: &[u8]) -> Option<usize> {
    let Some(item) = reader.get(key) else { return Some(0) };
    Some(reader.elements(key)?.max(item.footprint() / BYTES_PER_ELEMENT))
}
