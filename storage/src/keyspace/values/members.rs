//! Hash order for hash fields, set members and sorted set members.
//!
//! ```text
//! entry = hash u32 big-endian | type-specific bytes that include the name
//! ```
//!
//! Inserts and deletes do not reorder other entries, so a scan whose cursor is a hash returns each
//! entry that exists throughout exactly once. Names are compared only when hashes are equal.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::iter::Peekable;

use super::sequence::{Forward, Piece, Sequence};
use crate::keyspace::primitives::hash;

/// The bytes of the hash in front of each entry.
pub(crate) const HEAD_BYTES: usize = 4;

/// Returns the hash of a name.
pub(crate) fn head(name: &[u8]) -> [u8; HEAD_BYTES] {
    ((hash::position(name) >> (hash::BITS - 32)) as u32).to_be_bytes()
}

/// Sorts the items of a large command into storage order, which avoids a cache miss at each level
/// of the tree. Items with the same name keep their order.
pub(crate) fn in_storage_order<T: Clone>(items: &[T], name: impl Fn(&T) -> &[u8]) -> Cow<'_, [T]> {
    const SORTED_ITEMS_MIN: usize = 4096;
    let mut items = Cow::Borrowed(items);
    if items.len() >= SORTED_ITEMS_MIN {
        items.to_mut().sort_by_cached_key(|item| u32::from_be_bytes(head(name(item))));
    }
    items
}

/// Returns the position of a name among entries in hash order, or where it belongs.
pub(crate) fn search(
    entries: &Sequence,
    name_of: impl Fn(&[u8]) -> &[u8],
    name: &[u8],
) -> Result<usize, usize> {
    find(entries, name_of, name).map(|(position, _)| position)
}

/// As [`search`], and also returns the entry that it finds.
pub(crate) fn find<'a>(
    entries: &'a Sequence,
    name_of: impl Fn(&[u8]) -> &[u8],
    name: &[u8],
) -> Result<(usize, Piece<'a>), usize> {
    let hash = u32::from_be_bytes(head(name));
    entries.find_by_prefix(
        |prefix| (prefix >> 32).cmp(&hash.into()),
        |entry| hash_of(entry).cmp(&hash).then_with(|| name_of(entry).cmp(name)),
    )
}

/// Returns the number of entries with a lower hash.
pub(crate) fn count_below(entries: &Sequence, hash: u32) -> usize {
    let order = |other: u32| if other < hash { Ordering::Less } else { Ordering::Greater };
    let place = entries.search_by_prefix(|it| order((it >> 32) as u32), |it| order(hash_of(it)));
    place.unwrap_or_else(|place| place)
}

/// Returns the hash at the start of an entry.
#[inline]
pub(crate) fn hash_of(entry: &[u8]) -> u32 {
    entry.first_chunk().map_or(0, |head| u32::from_be_bytes(*head))
}

/// Looks up names that arrive in hash order, in one pass over the entries: a merge join.
pub(crate) struct Merge<'a> {
    entries: Peekable<Forward<'a>>,
    name_of: fn(&[u8]) -> &[u8],
}

impl<'a> Merge<'a> {
    /// Starts a pass, unless a search for each of `lookups` names would be faster.
    pub(crate) fn new(
        entries: &'a Sequence,
        name_of: fn(&[u8]) -> &[u8],
        lookups: usize,
    ) -> Option<Self> {
        /// A search costs about as much as a pass over this many entries.
        const ENTRIES_PER_SEARCH: usize = 16;
        let merge = || Self { entries: entries.iter().peekable(), name_of };
        (entries.len() / ENTRIES_PER_SEARCH <= lookups).then(merge)
    }

    /// Returns the entry of a name with this hash. It must follow the names of all earlier calls.
    #[inline]
    pub(crate) fn find(&mut self, hash: u32, name: &[u8]) -> Option<Piece<'a>> {
        loop {
            let entry = self.entries.peek()?.as_bytes();
            match hash_of(entry).cmp(&hash).then_with(|| (self.name_of)(entry).cmp(name)) {
                Ordering::Less => self.entries.next(),
                Ordering::Equal => return self.entries.next(),
                Ordering::Greater => return None,
            };
        }
    }
}
