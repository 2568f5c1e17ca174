//! Evaluates a query on one document, without an index.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use super::Node;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::Values;
use crate::keyspace::search::source::Source;
use crate::keyspace::search::terms;

/// A document, and the terms of the fields that were needed so far.
pub(crate) struct Matcher<'a> {
    definition: &'a Definition,
    key: &'a [u8],
    source: Source<'a>,
    terms: BTreeMap<usize, Vec<Cow<'a, [u8]>>>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(definition: &'a Definition, key: &'a [u8], source: Source<'a>) -> Self {
        Self { definition, key, source, terms: BTreeMap::new() }
    }

    pub(crate) fn matches(&mut self, node: &Node) -> bool {
        let (Definition { fields, stop_words, .. }, source) = (self.definition, self.source);
        match node {
            Node::All => true,
            Node::And(parts) => parts.iter().all(|part| self.matches(part)),
            Node::Or(parts) => parts.iter().any(|part| self.matches(part)),
            Node::Not(part) => !self.matches(part),
            Node::Term(number, pattern) => {
                let field = &fields[*number];
                let terms = self.terms.entry(*number).or_insert_with(|| {
                    terms::of(field, source.values(field).unwrap_or(Values::Missing), stop_words)
                });
                let rest = &terms[terms.partition_point(|term| pattern.locate(term).is_lt())..];
                let mut span = rest.iter().take_while(|term| pattern.locate(term).is_eq());
                span.any(|term| pattern.matches(term))
            }
            Node::Phrase { field, words } => {
                let Some(Values::Strings(texts)) = source.values(&fields[*field]) else {
                    return false;
                };
                texts.iter().any(|text| has_phrase(terms::words(text, stop_words), words))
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

fn has_phrase<'t>(mut text: impl Iterator<Item = Cow<'t, [u8]>>, phrase: &[Node]) -> bool {
    let is_word = |(found, wanted): (&Cow<'_, [u8]>, &Node)| match wanted {
        Node::Term(_, pattern) => pattern.matches(found),
        _ => false,
    };
    let mut window = VecDeque::new();
    text.any(|word| {
        if window.len() == phrase.len() {
            window.pop_front();
        }
        window.push_back(word);
        window.len() == phrase.len() && window.iter().zip(phrase).all(is_word)
    })
}
