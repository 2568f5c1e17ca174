//! Evaluates a query on one document, without an index.

use std::collections::BTreeMap;

use super::steps::{DOCUMENT_STEPS, Steps};
use super::{Node, Pattern, Word};
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::Values;
use crate::keyspace::search::source::Source;
use crate::keyspace::search::terms::{self, Counts};

/// A document, and the terms of the fields that were needed so far.
pub(crate) struct Matcher<'a> {
    definition: &'a Definition,
    key: &'a [u8],
    source: Source<'a>,
    steps: &'a Steps<'a>,
    terms: BTreeMap<usize, Counts<'a>>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(
        definition: &'a Definition,
        key: &'a [u8],
        source: Source<'a>,
        steps: &'a Steps<'a>,
    ) -> Self {
        Self { definition, key, source, steps, terms: BTreeMap::new() }
    }

    /// Returns the terms of a field, sorted.
    pub(crate) fn terms(&mut self, number: usize) -> &Counts<'a> {
        let (Definition { fields, stop_words, .. }, steps) = (self.definition, self.steps);
        self.terms.entry(number).or_insert_with(|| {
            let values = self.source.values(&fields[number]).filter(|it| steps.scan(it.bytes()));
            let values = [Values::Missing, values.unwrap_or_default()];
            terms::changes(&fields[number], values, stop_words)
        })
    }

    /// Returns each matching term of a field, with its occurrences.
    fn occurrences(
        &mut self,
        field: usize,
        pattern: &Pattern,
    ) -> impl Iterator<Item = (&[u8], isize)> {
        let (steps, terms) = (self.steps, self.terms(field));
        let rest = &terms[terms.partition_point(|(term, _)| pattern.locate(term).is_lt())..];
        let span = rest.iter().take_while(|(term, _)| pattern.locate(term).is_eq());
        let found = span.filter(move |(term, _)| pattern.matches(term, steps));
        found.map(|(term, count)| (&term[..], *count))
    }

    /// Returns the weighted occurrences of a word, if it has any.
    pub(crate) fn frequency(&mut self, word: &Word) -> Option<f64> {
        let mut sum = None;
        for (field, pattern) in &word.terms {
            let weight = self.definition.fields[*field].weight();
            for (term, count) in self.occurrences(*field, pattern) {
                *sum.get_or_insert(0.0) += weight * count as f64 * word.share(term);
            }
        }
        sum
    }

    /// Returns the number of words in a TEXT field, without stop words.
    pub(crate) fn length(&mut self, field: usize) -> usize {
        let stop_words = &self.definition.stop_words;
        // The index keeps 32 bits.
        terms::length(self.terms(field), stop_words) as u32 as usize
    }

    pub(crate) fn matches(&mut self, node: &Node) -> bool {
        let (Definition { fields, stop_words, .. }, source) = (self.definition, self.source);
        let steps = self.steps;
        let read = |field| source.values(field).filter(|values| steps.scan(values.bytes()));
        match node {
            _ if !steps.tick(DOCUMENT_STEPS) => false,
            Node::All | Node::Optional(_) => true,
            Node::Weighted(_, part) => self.matches(part),
            Node::And(parts) => parts.iter().all(|part| self.matches(part)),
            Node::Or(parts) => parts.iter().any(|part| self.matches(part)),
            Node::Not(part) => !self.matches(part),
            Node::Term(field, pattern) => self.occurrences(*field, pattern).next().is_some(),
            Node::Word(word) => {
                word.terms.iter().any(|(field, it)| self.occurrences(*field, it).next().is_some())
            }
            Node::Phrase { field, phrase, .. } => {
                let Some(Values::Strings(texts)) = read(&fields[*field]) else {
                    return false;
                };
                texts.iter().any(|text| phrase.is_in(text, stop_words))
            }
            Node::Missing(field) => matches!(source.values(&fields[*field]), Some(Values::Missing)),
            Node::Within(ball) => {
                let distance = source.distance(&fields[ball.field], &ball.probe);
                distance.is_some_and(|distance| ball.contains(distance))
            }
            Node::Keys(keys) => keys.contains(self.key),
        }
    }
}
