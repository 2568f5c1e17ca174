//! Evaluates a query on one document, without an index.

use std::collections::BTreeMap;

use super::Node;
use super::steps::Steps;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::Values;
use crate::keyspace::search::source::Source;
use crate::keyspace::search::terms::{self, Counts};

/// A document, and the terms of the fields that were needed so far.
pub(crate) struct Matcher<'a> {
    definition: &'a Definition,
    key: &'a [u8],
    source: Source<'a>,
    steps: &'a Steps,
    terms: BTreeMap<usize, Counts<'a>>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(
        definition: &'a Definition,
        key: &'a [u8],
        source: Source<'a>,
        steps: &'a Steps,
    ) -> Self {
        Self { definition, key, source, steps, terms: BTreeMap::new() }
    }

    pub(crate) fn matches(&mut self, node: &Node) -> bool {
        let (Definition { fields, stop_words, .. }, source) = (self.definition, self.source);
        let steps = self.steps;
        let read = |field| source.values(field).filter(|values| steps.scan(values.bytes()));
        match node {
            _ if steps.is_exhausted() => false,
            Node::All => true,
            Node::And(parts) => parts.iter().all(|part| self.matches(part)),
            Node::Or(parts) => parts.iter().any(|part| self.matches(part)),
            Node::Not(part) => !self.matches(part),
            Node::Term(number, pattern) => {
                let field = &fields[*number];
                let terms = self.terms.entry(*number).or_insert_with(|| {
                    let values = read(field).unwrap_or(Values::Missing);
                    terms::changes(field, [Values::Missing, values], stop_words)
                });
                let rest =
                    &terms[terms.partition_point(|(term, _)| pattern.locate(term).is_lt())..];
                let mut span = rest.iter().take_while(|(term, _)| pattern.locate(term).is_eq());
                span.any(|(term, _)| pattern.matches(term, steps))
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
