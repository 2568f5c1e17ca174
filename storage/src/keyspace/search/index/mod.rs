//! One search index: its documents, and the posting lists or vectors of each field.
//!
//! All parts are copy-on-write. The contents and the footprint depend only on the documents, not on
//! the order in which they were added. As in Redis, a document with a value that does not fit its
//! field's type is left out as a whole, and counted as a failure.

pub(crate) mod documents;
mod id_set;
mod lengths;
mod postings;
pub(crate) mod select;
mod stems;
mod vectors;
mod words;

use std::sync::Arc;

use super::change::Change;
use super::definition::Definition;
use super::field::{Field, FieldType, Options, Values};
use super::query::Pattern;
use super::query::steps::Steps;
use super::source::Source;
use super::stem::Analyser;
use super::terms::{self, StopWords};
use super::vector::Probe;
use crate::keyspace::values::cow_map::CowMap;
use crate::keyspace::values::json::path::difference::Tally;
use documents::{Documents, Id};
use lengths::Lengths;
use postings::Postings;
use stems::Stems;
use vectors::Vectors;

/// A JSON path's tally is cached only if it took this many steps. A cheaper one is recomputed.
const CACHED_STEPS_MIN: usize = 64;

#[derive(Clone, Debug)]
pub(crate) struct Index {
    pub(crate) definition: Arc<Definition>,
    /// A copy of the catalog's figure.
    pub(crate) built_until: u64,
    pub(crate) documents: Documents,
    columns: Vec<Column>,
    pub(crate) failures: usize,
    /// The largest size that a document has had in a reply. It is local, and only for estimates.
    pub(crate) largest_document: usize,
}

/// The index of one field.
#[derive(Clone, Debug)]
struct Column {
    terms: Postings,
    /// With INDEXMISSING: the documents without a value, under the empty term.
    missing: Postings,
    /// Present in an indexed TEXT field.
    lengths: Option<Lengths>,
    /// Present in a field with stemming.
    stems: Option<Stems>,
    vectors: Option<Vectors>,
    /// The tally of the field's JSON path in edited documents. It is a cache, and not replicated.
    tallies: CowMap<Id, Tally>,
}

impl Index {
    pub(crate) fn new(definition: Arc<Definition>, built_until: u64) -> Self {
        let columns = definition.fields.iter().map(|it| Column::new(it, &definition)).collect();
        let documents = Documents::default();
        Self { definition, built_until, documents, columns, failures: 0, largest_document: 0 }
    }

    /// Returns the bytes that count toward the memory limit.
    pub(crate) fn footprint(&self) -> usize {
        let contents = self.documents.footprint() + self.posting_bytes() + self.vector_bytes();
        self.definition.footprint + contents
    }

    pub(crate) fn posting_bytes(&self) -> usize {
        // Older releases kept no lengths, so their indexes must not count any toward `maxmemory`.
        let counted =
            if self.definition.analyser == Analyser::Plain { 0 } else { size_of::<u32>() };
        let of_column = |column: &Column| {
            let lengths = column.lengths.as_ref().map_or(0, |_| counted * self.documents.len());
            let stems = column.stems.as_ref().map_or(0, Stems::footprint);
            column.terms.footprint() + column.missing.footprint() + lengths + stems
        };
        self.columns.iter().map(of_column).sum()
    }

    pub(crate) fn vector_bytes(&self) -> usize {
        self.columns.iter().flat_map(|column| &column.vectors).map(Vectors::footprint).sum()
    }

    /// Returns the number of postings and vectors.
    pub(crate) fn records(&self) -> usize {
        let vectors = |column: &Column| column.vectors.as_ref().map_or(0, Vectors::len);
        self.columns.iter().map(|column| column.terms.len() + vectors(column)).sum()
    }

    /// Updates the index after a key has changed. Unchanged values are not indexed again.
    pub(crate) fn update<'a>(
        &mut self,
        key: &[u8],
        old: Option<Source<'a>>,
        new: Option<Source<'a>>,
    ) {
        let Definition { fields, stop_words, .. } = &*self.definition;
        let indexed = old.and_then(|old| Some((old, self.documents.id(key)?)));
        let changes_to = |new| -> Option<Vec<Change<'a>>> {
            let change = |(field, column): (_, &Column)| {
                let tally = indexed.and_then(|(_, id)| column.tallies.get(&id).copied());
                Change::between([indexed.map(|(old, _)| old), new], field, tally)
            };
            fields.iter().zip(&self.columns).map(change).collect()
        };
        let changes = new.and_then(|new| changes_to(Some(new)));
        self.failures += usize::from(new.is_some() && changes.is_none());
        self.failures -= usize::from(old.is_some() && indexed.is_none());
        let (changes, id) = match (changes, indexed) {
            (Some(changes), Some((_, id))) => (changes, id),
            (Some(changes), None) => (changes, self.documents.insert(key)),
            (None, Some((_, id))) => {
                self.documents.remove(key, id);
                (changes_to(None).expect("an indexed document fits its fields"), id)
            }
            (None, None) => return,
        };
        for ((column, field), change) in self.columns.iter_mut().zip(fields).zip(changes) {
            column.apply((field, stop_words), id, change);
        }
    }

    /// Removes sorted keys in one pass over the whole index. `covered` is how many of them were
    /// indexed documents or had failed to be indexed.
    pub(crate) fn remove_all(&mut self, keys: &[&[u8]], covered: usize) {
        let mut is_removed = vec![false; self.documents.id_end()];
        let ids = self.documents.remove_all(keys);
        ids.iter().for_each(|id| is_removed[*id as usize] = true);
        self.failures -= covered - ids.len();
        self.columns.iter_mut().for_each(|column| column.remove_all(&ids, &is_removed));
    }

    /// Returns the positions of the indexed TEXT fields, with their lengths.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = (usize, &Lengths)> {
        self.columns.iter().enumerate().filter_map(|(at, it)| Some((at, it.lengths.as_ref()?)))
    }

    pub(crate) fn postings(&self, field: usize) -> usize {
        self.columns[field].terms.len()
    }

    /// Returns a field's distinct terms in order, except those that occur only in the `ignored`
    /// documents, whose IDs must be sorted.
    pub(crate) fn terms<'a>(
        &'a self,
        field: usize,
        ignored: &[Id],
    ) -> impl Iterator<Item = &'a [u8]> {
        let (postings, mut rank) = (&self.columns[field].terms, 0);
        std::iter::from_fn(move || {
            let is_counted = |(_, id): &(_, Id)| ignored.binary_search(id).is_err();
            let (term, _) = postings.iter_from(rank).find(is_counted)?;
            rank = postings.span(&Pattern::Exact(term.to_vec())).end;
            Some(term)
        })
    }

    /// Returns the sorted postings of a numeric field, as [`terms::number`] maps them.
    pub(crate) fn numbers(
        &self,
        field: usize,
        is_descending: bool,
    ) -> Option<impl Iterator<Item = (u64, Id)>> {
        matches!(self.definition.fields[field].field_type, FieldType::Numeric).then(|| {
            self.columns[field].terms.iter(is_descending).map(|(term, id)| {
                (u64::from_be_bytes(term.try_into().expect("a number has eight bytes")), id)
            })
        })
    }

    /// Visits the documents that have a vector in a field, in order and with their distance: all,
    /// or those among some sorted IDs.
    pub(crate) fn measure(
        &self,
        (field, probe): (usize, &Probe),
        among: Option<&[Id]>,
        steps: &Steps<'_>,
        visit: impl FnMut(Id, f32),
    ) {
        if let Some(vectors) = &self.columns[field].vectors {
            vectors.scan(probe, among, steps, visit);
        }
    }
}

impl Column {
    fn new(field: &Field, definition: &Definition) -> Self {
        let vectors = match &field.field_type {
            FieldType::Vector(space, _) => Some(Vectors::new(space.dimensions)),
            _ => None,
        };
        Self {
            terms: Postings::default(),
            missing: Postings::default(),
            lengths: field.is_searched_text().then(Lengths::default),
            stems: definition.stems(field).then(Stems::default),
            vectors,
            tallies: CowMap::default(),
        }
    }

    /// Removes the documents `ids`, which are sorted. `is_removed` is the same set, indexed by ID.
    fn remove_all(&mut self, ids: &[Id], is_removed: &[bool]) {
        self.terms.remove_documents(is_removed);
        self.missing.remove_documents(is_removed);
        if let Some(stems) = &mut self.stems {
            stems.retain(|word| self.terms.has_term(word));
        }
        // Remove from the end, so that a chunk never shifts a vector that is about to be removed.
        for id in ids.iter().rev() {
            if let Some(lengths) = &mut self.lengths {
                lengths.change(*id, -(lengths.of(&[*id]).sum::<usize>() as isize));
            }
            if let Some(vectors) = &mut self.vectors {
                vectors.set(*id, &[]);
            }
            self.tallies.remove(id);
        }
    }

    fn apply(&mut self, (field, stop_words): (&Field, &StopWords), id: Id, change: Change<'_>) {
        let Change { values, is_missing: [was_missing, is_missing], tally } = change;
        match tally.filter(|tally| tally.steps >= CACHED_STEPS_MIN) {
            Some(tally) => self.tallies.insert(id, tally),
            None => _ = self.tallies.remove(&id),
        }
        if !field.is_indexed() {
            return;
        }
        if field.has(Options::INDEXMISSING) && was_missing != is_missing {
            self.missing.change(&[], id, if is_missing { 1 } else { -1 });
        }
        match (&mut self.vectors, &values) {
            (Some(vectors), [_, Values::Vectors(elements)]) => vectors.set(id, elements),
            (Some(vectors), [Values::Vectors(_), _]) => vectors.set(id, &[]),
            _ => {}
        }
        let changes = terms::changes(field, values, stop_words);
        if let Some(lengths) = &mut self.lengths {
            lengths.change(id, terms::length(&changes, stop_words));
        }
        for (term, change) in changes {
            if let Some(neighbours) = self.terms.change(&term, id, change)
                && let Some(stems) = &mut self.stems
                && !neighbours.into_iter().any(|rank| self.terms.has_at(&term, rank))
            {
                stems.toggle(&term, stop_words);
            }
        }
    }
}
