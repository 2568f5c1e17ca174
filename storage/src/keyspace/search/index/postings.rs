//! The posting lists of one field: a copy-on-write sorted set of pairs of a term and a document.
//!
//! ```text
//! entry = term | zeros up to eight bytes | occurrences u4, number of zeros u4 | ID u32
//! ```
//!
//! The padding lets the tree compare most entries by their first eight bytes. The tree also knows
//! ranks, so the size of a term's list, or of a range of terms, takes logarithmic time.
//!
//! The occurrences are the term frequency for scores. They also tell whether a document still has a
//! term after one of its values is removed.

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
    /// The counts above [`INLINE_MAX`], by document and term. They are rare; the footprint omits
    /// them.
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

    /// Returns how often a document has a term.
    pub(super) fn occurrences(&self, term: &[u8], id: Id) -> usize {
        self.search(term, id).map_or(0, |rank| self.occurrences_at(rank))
    }

    fn occurrences_at(&self, rank: usize) -> usize {
        self.entries.get(rank).map_or(0, |entry| self.read(entry.as_bytes()).1)
    }

    /// Returns the document and the occurrences of an entry.
    #[inline(always)]
    fn read(&self, entry: &[u8]) -> (Id, usize) {
        let (head, id) = documents::split(entry);
        match usize::from(head[head.len() - 1] >> 4) {
            INLINE_MAX => (id, self.read_frequent(entry)),
            inline => (id, inline),
        }
    }

    #[cold]
    fn read_frequent(&self, entry: &[u8]) -> usize {
        let (term, id) = split(entry);
        self.frequent.get(&(id, term.into())).copied().unwrap_or(INLINE_MAX)
    }

    /// Adds `change` to how often a document has a term. The posting exists while that is positive.
    /// If a posting was added or removed that may be the term's only one, returns its neighbours'
    /// ranks.
    pub(super) fn change(&mut self, term: &[u8], id: Id, change: isize) -> Option<[usize; 2]> {
        let mut is_shared = false;
        let rank = self.search_visiting(term, id, |other| is_shared |= other != id);
        let old = rank.map_or(0, |rank| self.occurrences_at(rank));
        if old > INLINE_MAX {
            self.frequent.remove(&(id, term.into()));
        }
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
        match rank {
            _ if is_shared => None,
            Ok(rank) => (new == 0).then_some([rank.wrapping_sub(1), rank]),
            Err(rank) => Some([rank.wrapping_sub(1), rank + 1]),
        }
    }

    /// Removes all postings of the documents whose IDs are marked, in one pass.
    pub(super) fn remove_documents(&mut self, is_removed: &[bool]) {
        self.entries
            .remove_if(0..self.len(), |entry| is_removed[documents::split(entry).1 as usize]);
        let frequent = self.frequent.iter().map(|(key, _)| key);
        for key in Vec::from_iter(frequent.filter(|(id, _)| is_removed[*id as usize]).cloned()) {
            self.frequent.remove(&key);
        }
    }

    pub(super) fn has_at(&self, term: &[u8], rank: usize) -> bool {
        self.entries.get(rank).is_some_and(|entry| split(entry.as_bytes()).0 == term)
    }

    pub(super) fn has_term(&self, term: &[u8]) -> bool {
        self.has_at(term, self.search(term, 0).unwrap_or_else(|rank| rank))
    }

    /// Returns all postings in the order of their terms.
    pub(super) fn iter(&self, is_descending: bool) -> impl Iterator<Item = (&[u8], Id)> {
        // One of the two directions is empty.
        let start = if is_descending { self.len() } else { 0 };
        let entries = self.entries.iter_from(start).chain(self.entries.iter_back_from(start));
        entries.map(|entry| split(entry.as_bytes()))
    }

    pub(super) fn iter_from(&self, rank: usize) -> impl Iterator<Item = (&[u8], Id)> {
        self.entries.iter_from(rank).map(|entry| split(entry.as_bytes()))
    }

    /// Returns the ranks of the postings that may match a pattern.
    pub(super) fn span(&self, pattern: &Pattern) -> Range<usize> {
        if let Pattern::Exact(term) = pattern {
            let [start, end] = [0, Id::MAX].map(|id| self.search(term, id).unwrap_or_else(|it| it));
            return start..end;
        }
        let start = self.entries.partition_point(|entry| pattern.locate(split(entry).0).is_lt());
        let end = self.entries.partition_point(|entry| pattern.locate(split(entry).0).is_le());
        start..end
    }

    /// Visits the matching postings of a pattern's span, with their occurrences.
    pub(super) fn visit(
        &self,
        pattern: &Pattern,
        span: Range<usize>,
        steps: &Steps<'_>,
        mut each: impl FnMut(Id, usize),
    ) {
        let (is_exact, mut last) = (matches!(pattern, Pattern::Exact(_)), None);
        let mut matches = |term| {
            let known = last.filter(|(known, _)| *known == term);
            last.insert(known.unwrap_or_else(|| (term, pattern.matches(term, steps)))).1
        };
        self.entries.iter_from(span.start).visit(span.len(), |entry| {
            if is_exact || matches(split(entry).0) {
                let (id, occurrences) = self.read(entry);
                each(id, occurrences);
            }
        });
    }

    /// Returns the documents with a matching term, sorted.
    pub(super) fn find(&self, pattern: &Pattern, steps: &Steps<'_>) -> Vec<Id> {
        let mut ids = Vec::new();
        self.visit(pattern, self.span(pattern), steps, |id, _| ids.push(id));
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn search(&self, term: &[u8], id: Id) -> Result<usize, usize> {
        self.search_visiting(term, id, |_| {})
    }

    /// Finds a posting's rank. Calls `visit` for each posting of `term` that the search compares.
    fn search_visiting(
        &self,
        term: &[u8],
        id: Id,
        mut visit: impl FnMut(Id),
    ) -> Result<usize, usize> {
        let prefix = u64::from_be_bytes(std::array::from_fn(|at| *term.get(at).unwrap_or(&0)));
        let compare = |entry: &[u8]| {
            let (other_term, other) = split(entry);
            other_term.cmp(term).then_with(|| {
                visit(other);
                other.cmp(&id)
            })
        };
        self.entries.search_by_prefix(|other| other.cmp(&prefix), compare)
    }
}
