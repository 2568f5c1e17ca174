//! The posting lists of one field: a copy-on-write sorted set of pairs of a term and a document.
//!
//! ```text
//! entry = term | zeros up to eight bytes | number of zeros u8 | ID u32
//! ```
//!
//! The padding lets the tree compare most entries by their first eight bytes. The tree also knows
//! ranks, so the size of a term's list, or of a range of terms, takes logarithmic time.

use std::ops::Range;

use super::documents::{self, Id};
use crate::keyspace::search::query::Pattern;
use crate::keyspace::values::sequence::Sequence;

#[derive(Clone, Debug, Default)]
pub(super) struct Postings(Sequence);

fn split(entry: &[u8]) -> (&[u8], Id) {
    let (head, id) = documents::split(entry);
    let (zeros, padded) = head.split_last().expect("an entry has its number of zeros");
    (&padded[..padded.len() - usize::from(*zeros)], id)
}

impl Postings {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn footprint(&self) -> usize {
        self.0.footprint()
    }

    pub(super) fn contains(&self, term: &[u8], id: Id) -> bool {
        self.search(term, id).is_ok()
    }

    pub(super) fn insert(&mut self, term: &[u8], id: Id) {
        let zeros = 8usize.saturating_sub(term.len());
        let entry = [term, &[0; 8][..zeros], &[zeros as u8], &id.to_le_bytes()].concat();
        if let Err(rank) = self.search(term, id) {
            self.0.insert(rank, &entry);
        }
    }

    pub(super) fn remove(&mut self, term: &[u8], id: Id) {
        if let Ok(rank) = self.search(term, id) {
            self.0.remove(rank);
        }
    }

    /// Returns all postings in the order of their terms.
    pub(super) fn iter(&self, is_descending: bool) -> impl Iterator<Item = (&[u8], Id)> {
        // One of the two directions is empty.
        let start = if is_descending { self.len() } else { 0 };
        let entries = self.0.iter_from(start).chain(self.0.iter_back_from(start));
        entries.map(|entry| split(entry.as_bytes()))
    }

    /// Returns the ranks of the postings that may match a pattern.
    pub(super) fn span(&self, pattern: &Pattern) -> Range<usize> {
        let start = self.0.partition_point(|entry| pattern.locate(split(entry).0).is_lt());
        let end = self.0.partition_point(|entry| pattern.locate(split(entry).0).is_le());
        start..end
    }

    /// Returns the documents with a matching term, sorted.
    pub(super) fn find(&self, pattern: &Pattern) -> Vec<Id> {
        let span = self.span(pattern);
        let (mut ids, mut last) = (Vec::new(), None);
        for entry in self.0.iter_from(span.start).take(span.len()) {
            let (term, id) = split(entry.as_bytes());
            let known = last.filter(|(known, _)| *known == term);
            let (_, is_match) =
                *last.insert(known.unwrap_or_else(|| (term, pattern.matches(term))));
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
        self.0.search_by_prefix(|other| other.cmp(&prefix), |entry| split(entry).cmp(&(term, id)))
    }
}
