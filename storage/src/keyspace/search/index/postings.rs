//! The posting lists of one field: a copy-on-write sorted set of pairs of a term and a document.
//!
//! ```text
//! entry = term | zeros up to eight bytes | occurrences u4, number of zeros u4 | ID u32
//! ```
//!
//! The padding lets the tree compare most entries by their first eight bytes. The tree also knows
//! ranks, so the size of a term's list, or of a range of terms, takes logarithmic time.
//!
//! The occurrences tell whether a document still has a term after one of its values is removed.

use std::ops::Range;

use super::documents::{self, Id};
use crate::keyspace::search::query::Pattern;
use crate::keyspace::search::query::steps::Steps;
use crate::keyspace::values::cow_map::CowMap;
use crate::keyspace::values::sequence::Sequence;

/// The most occurrences that an entry holds.
const INLINE_MAX: usize = 15;

#[derive(Clone, Debug, Default)]
pub(super) struct Postings {
    entries: Sequence,
    /// The occurrences of the few terms that have more in one document. The footprint omits them.
    frequent: CowMap<(Id, Box<[u8]>), usize>,
}

fn split(entry: &[u8]) -> (&[u8], Id) {
    let (head, id) = documents::split(entry);
    let (zeros, padded) = head.split_last().expect("an entry has its number of zeros");
    (&padded[..padded.len() - usize::from(*zeros & 0xf)], id)
}

impl Postings {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn footprint(&self) -> usize {
        self.entries.footprint()
    }

    pub(super) fn contains(&self, term: &[u8], id: Id) -> bool {
        self.search(term, id).is_ok()
    }

    /// Changes how often a document has a term. The posting exists while that is positive.
    pub(super) fn change(&mut self, term: &[u8], id: Id, change: isize) {
        let rank = self.search(term, id);
        let entry = rank.ok().and_then(|rank| self.entries.get(rank));
        let packed = entry.and_then(|it| documents::split(it.as_bytes()).0.last().copied());
        let old = match usize::from(packed.unwrap_or(0) >> 4) {
            INLINE_MAX => self.frequent.remove(&(id, term.into())).unwrap_or(INLINE_MAX),
            inline => inline,
        };
        let new = old.checked_add_signed(change).expect("only indexed occurrences are removed");
        if new > INLINE_MAX {
            self.frequent.insert((id, term.into()), new);
        }
        let zeros = 8usize.saturating_sub(term.len());
        let packed = (new.min(INLINE_MAX) << 4 | zeros) as u8;
        let entry = || [term, &[0; 8][..zeros], &[packed], &id.to_le_bytes()].concat();
        match rank {
            Ok(rank) if new == 0 => self.entries.remove(rank),
            Ok(rank) => self.entries.replace(rank, &entry()),
            Err(rank) => self.entries.insert(rank, &entry()),
        }
    }

    /// Returns all postings in the order of their terms.
    pub(super) fn iter(&self, is_descending: bool) -> impl Iterator<Item = (&[u8], Id)> {
        // One of the two directions is empty.
        let start = if is_descending { self.len() } else { 0 };
        let entries = self.entries.iter_from(start).chain(self.entries.iter_back_from(start));
        entries.map(|entry| split(entry.as_bytes()))
    }

    /// Returns the ranks of the postings that may match a pattern.
    pub(super) fn span(&self, pattern: &Pattern) -> Range<usize> {
        let start = self.entries.partition_point(|entry| pattern.locate(split(entry).0).is_lt());
        let end = self.entries.partition_point(|entry| pattern.locate(split(entry).0).is_le());
        start..end
    }

    /// Returns the documents with a matching term, sorted.
    pub(super) fn find(&self, pattern: &Pattern, steps: &Steps) -> Vec<Id> {
        let span = self.span(pattern);
        let (mut ids, mut last) = (Vec::new(), None);
        for entry in self.entries.iter_from(span.start).take(span.len()) {
            let (term, id) = split(entry.as_bytes());
            let known = last.filter(|(known, _)| *known == term);
            let (_, is_match) =
                *last.insert(known.unwrap_or_else(|| (term, pattern.matches(term, steps))));
            if is_match {
                ids.push(id);
            }
        }
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn search(&self, term: &[u8], id: Id) -> Result<usize, usize> {
        let prefix = u64::from_be_bytes(std::array::from_fn(|at| *term.get(at).unwrap_or(&0)));
        self.entries
            .search_by_prefix(|other| other.cmp(&prefix), |entry| split(entry).cmp(&(term, id)))
    }
}
