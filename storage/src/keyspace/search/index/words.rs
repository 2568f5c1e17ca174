//! Reads the posting lists of a query's word: one for each field and for each form of the word.

use std::ops::Range;

use super::Index;
use super::documents::Id;
use super::id_set::IdSet;
use super::select::is_testing_cheaper;
use crate::keyspace::search::query::steps::Steps;
use crate::keyspace::search::query::{Pattern, Word};
use crate::keyspace::search::stem;

impl Index {
    /// Returns the word's non-empty lists, in the order of their fields and terms.
    fn lists<'w>(&self, word: &'w Word) -> &'w [(usize, Pattern, Range<usize>)] {
        word.lists.get_or_init(|| {
            let mut lists = Vec::new();
            for (field, pattern) in &word.terms {
                let column = &self.columns[*field];
                let mut add = |pattern| {
                    let span = column.terms.span(&pattern);
                    lists.extend((!span.is_empty()).then_some((*field, pattern, span)));
                };
                let Pattern::Stem { stem, stop_words } = pattern else {
                    add(pattern.clone());
                    continue;
                };
                let mut forms = Vec::from_iter(column.stems.iter().flat_map(|it| it.words(stem)));
                if stem::stem(stem, stop_words).is_some_and(|again| *again == **stem) {
                    forms.push(stem);
                }
                forms.sort_unstable();
                forms.into_iter().for_each(|form| add(Pattern::Exact(form.to_vec())));
            }
            lists
        })
    }

    /// Returns the number of the word's lists, and of their postings.
    pub(crate) fn word_size(&self, word: &Word) -> (usize, usize) {
        let lists = self.lists(word);
        (lists.len(), lists.iter().map(|(_, _, span)| span.len()).sum())
    }

    /// Returns an empty set for the documents with a word.
    pub(crate) fn set_for(&self, word: &Word) -> IdSet {
        IdSet::new(self.word_size(word).1, self.documents.id_end())
    }

    /// Returns whether testing some documents is cheaper than reading a pattern's postings.
    pub(crate) fn prefers_tests(&self, word: &Word, documents: usize) -> bool {
        word.is_glob() && is_testing_cheaper(documents, self.word_size(word).1)
    }

    /// Visits the postings of a word with their weighted occurrences, list by list. Documents
    /// outside the sorted candidates `among` may be skipped.
    pub(crate) fn visit_word(
        &self,
        word: &Word,
        among: Option<&[Id]>,
        steps: &Steps<'_>,
        mut each: impl FnMut(Id, f64),
    ) {
        for (field, pattern, span) in self.lists(word) {
            let (postings, weight) =
                (&self.columns[*field].terms, self.definition.fields[*field].weight());
            let share = if let Pattern::Exact(term) = pattern { word.share(term) } else { 1.0 };
            let mut add = |id, count: usize| each(id, weight * count as f64 * share);
            match (pattern, among.filter(|ids| is_testing_cheaper(ids.len(), span.len()))) {
                (Pattern::Exact(term), Some(ids)) => {
                    let counts = ids.iter().map(|id| (*id, postings.occurrences(term, *id)));
                    counts.filter(|(_, count)| *count > 0).for_each(|(id, count)| add(id, count));
                }
                _ => postings.visit(pattern, span.clone(), steps, add),
            }
        }
    }

    /// Returns the number of documents with a word, if that needs no reading of postings.
    pub(crate) fn known_document_count(&self, word: &Word) -> Option<usize> {
        match self.lists(word) {
            [(_, Pattern::Exact(_), span)] => Some(span.len()),
            _ => None,
        }
    }
}
