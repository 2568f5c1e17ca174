//! One search index: its documents, and the posting lists or vectors of each field.
//!
//! All parts are copy-on-write. The contents and the footprint depend only on the documents, not on
//! the order in which they were added. As in Redis, a document with a value that does not fit its
//! field's type is left out as a whole, and counted as a failure.

pub(crate) mod documents;
mod postings;
pub(crate) mod select;
mod vectors;

use std::sync::Arc;

use super::definition::Definition;
use super::field::{Field, FieldType, Options, Values};
use super::source::Source;
use super::terms::{self, StopWords};
use super::vector::Probe;
use documents::{Documents, Id};
use postings::Postings;
use vectors::Vectors;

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
    vectors: Option<Vectors>,
}

impl Index {
    pub(crate) fn new(definition: Arc<Definition>, built_until: u64) -> Self {
        let (columns, documents) =
            (definition.fields.iter().map(Column::new).collect(), Documents::default());
        Self { definition, built_until, documents, columns, failures: 0, largest_document: 0 }
    }

    /// Returns the bytes that count toward the memory limit.
    pub(crate) fn footprint(&self) -> usize {
        let contents = self.documents.footprint() + self.posting_bytes() + self.vector_bytes();
        self.definition.footprint + contents
    }

    pub(crate) fn posting_bytes(&self) -> usize {
        self.columns.iter().map(|it| it.terms.footprint() + it.missing.footprint()).sum()
    }

    pub(crate) fn vector_bytes(&self) -> usize {
        self.columns.iter().flat_map(|column| &column.vectors).map(Vectors::footprint).sum()
    }

    /// Returns the number of postings and vectors.
    pub(crate) fn records(&self) -> usize {
        let vectors = |column: &Column| column.vectors.as_ref().map_or(0, Vectors::len);
        self.columns.iter().map(|column| column.terms.len() + vectors(column)).sum()
    }

    /// Follows a change of a key. Fields that are the same in both versions are not indexed again.
    pub(crate) fn update(&mut self, key: &[u8], old: Option<Source<'_>>, new: Option<Source<'_>>) {
        let Definition { fields, stop_words, .. } = &*self.definition;
        let indexed = old.and_then(|old| Some((old, self.documents.id(key)?)));
        let has_changed =
            |new: Source<'_>, field| indexed.is_none_or(|it| !new.agrees(it.0, field));
        let changes: Option<Vec<(usize, Values<'_>)>> = new.and_then(|new| {
            let changed = fields.iter().enumerate().filter(|(_, field)| has_changed(new, field));
            changed.map(|(number, field)| Some((number, new.values(field)?))).collect()
        });
        self.failures += usize::from(new.is_some() && changes.is_none());
        self.failures -= usize::from(old.is_some() && indexed.is_none());
        let mut change = |id, number: usize, new: Option<Values<'_>>| {
            let old = indexed.and_then(|(old, _)| old.values(&fields[number]));
            self.columns[number].change((&fields[number], stop_words), id, [old, new]);
        };
        if let Some(changes) = changes {
            let id = indexed.map_or_else(|| self.documents.insert(key), |(_, id)| id);
            changes.into_iter().for_each(|(number, values)| change(id, number, Some(values)));
        } else if let Some((_, id)) = indexed {
            (0..fields.len()).for_each(|number| change(id, number, None));
            self.documents.remove(key, id);
        }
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
        visit: impl FnMut(Id, f32),
    ) {
        if let Some(vectors) = &self.columns[field].vectors {
            vectors.scan(probe, among, visit);
        }
    }
}

impl Column {
    fn new(field: &Field) -> Self {
        let vectors = match &field.field_type {
            FieldType::Vector(space, _) => Some(Vectors::new(space.dimensions)),
            _ => None,
        };
        Self { terms: Postings::default(), missing: Postings::default(), vectors }
    }

    /// Replaces the values of a document. `None` stands for a document that is not in the index.
    fn change(
        &mut self,
        (field, stop_words): (&Field, &StopWords),
        id: Id,
        versions: [Option<Values<'_>>; 2],
    ) {
        if !field.is_indexed() {
            return;
        }
        if field.has(Options::INDEXMISSING) {
            match versions.each_ref().map(|values| matches!(values, Some(Values::Missing))) {
                [true, false] => self.missing.remove(&[], id),
                [false, true] => self.missing.insert(&[], id),
                _ => {}
            }
        }
        match (&mut self.vectors, &versions) {
            (Some(vectors), [_, Some(Values::Vectors(elements))]) => vectors.set(id, elements),
            (Some(vectors), [Some(Values::Vectors(_)), _]) => vectors.set(id, &[]),
            _ => {}
        }
        let [old, new] = versions
            .map(|values| values.map(|it| terms::of(field, it, stop_words)).unwrap_or_default());
        for term in old.iter().filter(|term| new.binary_search(term).is_err()) {
            self.terms.remove(term, id);
        }
        for term in new.iter().filter(|term| old.binary_search(term).is_err()) {
            self.terms.insert(term, id);
        }
    }
}
