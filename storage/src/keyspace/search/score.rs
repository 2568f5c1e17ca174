//! Okapi BM25 scores.
//!
//! A score is computed from integer counts, and its terms are added in the order of the query. So
//! the posting lists and the [`Matcher`] give the same bits, on every platform.

use super::definition::Definition;
use super::field::WEIGHT_MAX;
use super::index::Index;
use super::index::documents::Id;
use super::index::select::{Estimate, Selector, locator};
use super::query::matcher::Matcher;
use super::query::{Node, Word};

/// BM25's term frequency saturation: how slowly further occurrences of a word lose their effect.
const K1: f64 = 1.2;
/// How much the length of a document counts. Redis Stack's scores fit this value.
const B: f64 = 0.5;

/// Scores the matches of one query. Call [`Scorer::count`] for each document that the index does
/// not reflect, then [`Scorer::score_indexed`] once, and then [`Scorer::score`].
pub(crate) struct Scorer<'q> {
    index: &'q Index,
    parts: Vec<ScorePart<'q>>,
    terms: Vec<Term<'q>>,
    documents: usize,
    /// The total number of words in each indexed TEXT field.
    totals: Vec<usize>,
    mean_length: f64,
    /// Whether scores include the inverse document frequency. The order for one word does not need
    /// it.
    uses_idf: bool,
}

enum ScorePart<'q> {
    /// A position in `terms`.
    Term(usize),
    /// Counts only for the documents that match a condition.
    If(&'q Node, Vec<ScorePart<'q>>),
}

struct Term<'q> {
    word: &'q Word,
    weight: f64,
    /// The number of documents with the word.
    documents: usize,
}

/// One document's score so far. `norm` is BM25's length normalization for that document.
#[derive(Clone, Copy, Default)]
struct Sum {
    score: f64,
    norm: f64,
    /// The weighted occurrences of the current term.
    frequency: f64,
}

impl<'q> Scorer<'q> {
    /// If `is_returned` is false, the scores only give the order, and may omit a common factor.
    pub(crate) fn new(index: &'q Index, filter: &'q Node, is_returned: bool) -> Self {
        let (mut parts, mut terms) = (Vec::new(), Vec::new());
        collect(filter, 1.0, true, &mut parts, &mut terms);
        let totals = index.lengths().map(|(_, lengths)| lengths.total()).collect();
        let (documents, uses_idf) = (index.documents.len(), is_returned || terms.len() > 1);
        Self { index, parts, terms, documents, totals, mean_length: 0.0, uses_idf }
    }

    /// Returns whether the query has no word that counts, so that all scores are zero.
    pub(crate) fn is_constant(&self) -> bool {
        self.terms.is_empty()
    }

    /// Returns how many conditions scoring evaluates again. Each counts once per enclosing AND
    /// group that a match need not satisfy.
    pub(crate) fn repeated_conditions(&self) -> usize {
        fn count(parts: &[ScorePart<'_>]) -> usize {
            let of_part = |part: &ScorePart<'_>| match part {
                ScorePart::Term(_) => 0,
                ScorePart::If(node, parts) => node.count() + count(parts),
            };
            parts.iter().map(of_part).sum()
        }
        count(&self.parts)
    }

    /// Returns its working memory for each match.
    pub(crate) fn bytes_per_match(&self) -> usize {
        fn depth(parts: &[ScorePart<'_>]) -> usize {
            let of_part =
                |part: &ScorePart<'_>| if let ScorePart::If(_, it) = part { depth(it) } else { 0 };
            1 + parts.iter().map(of_part).max().unwrap_or(0)
        }
        40 * (1 + depth(&self.parts))
    }

    /// Estimates [`Scorer::score_indexed`] on a number of matches.
    pub(crate) fn estimate(&self, matches: usize) -> Estimate {
        let steps = if self.is_constant() { 0 } else { matches * (2 + self.totals.len()) };
        self.estimate_parts(&self.parts, Estimate { matches, steps, tests: 0 })
    }

    fn estimate_parts(&self, parts: &[ScorePart<'_>], before: Estimate) -> Estimate {
        parts.iter().fold(before, |sum, part| match part {
            ScorePart::Term(number) => {
                let word = self.terms[*number].word;
                let read = match self.reads_all(word) {
                    true => Estimate { steps: self.index.word_size(word).1, ..Estimate::default() },
                    false => self.index.estimate_word(word, sum.matches),
                };
                sum.then(Estimate { matches: sum.matches, ..read })
            }
            ScorePart::If(node, parts) => {
                let inner = sum.then(self.index.estimate(node, sum.matches));
                Estimate { matches: sum.matches, ..self.estimate_parts(parts, inner) }
            }
        })
    }

    /// Returns whether counting the documents with a word needs all its postings.
    fn reads_all(&self, word: &Word) -> bool {
        self.uses_idf && self.index.known_document_count(word).is_none()
    }

    /// Adds a document that the index does not reflect to the statistics.
    pub(crate) fn count(&mut self, document: &mut Matcher<'_>) {
        self.documents += 1;
        for (total, (field, _)) in self.totals.iter_mut().zip(self.index.lengths()) {
            *total += document.length(field);
        }
        for term in &mut self.terms {
            term.documents += usize::from(document.frequency(term.word).is_some());
        }
    }

    /// Completes the statistics, and scores some matches in the index. The `stale` documents have
    /// expired in whole or in part. Both lists are sorted.
    pub(crate) fn score_indexed(
        &mut self,
        selector: &Selector<'_, '_>,
        matches: &[Id],
        stale: &[Id],
    ) -> impl Iterator<Item = f64> + use<> {
        let fields = &self.index.definition.fields;
        self.documents -= stale.len();
        let (mut sums, mut total) = (vec![Sum::default(); matches.len()], 0.0);
        for (words, (field, lengths)) in self.totals.iter().zip(self.index.lengths()) {
            let weight = fields[field].weight();
            total += weight * (words - lengths.of(stale).sum::<usize>()) as f64;
            for (sum, length) in sums.iter_mut().zip(lengths.of(matches)) {
                sum.norm += weight * length as f64;
            }
        }
        self.mean_length = total / self.documents as f64;
        sums.iter_mut().for_each(|sum| sum.norm = self.norm(sum.norm));
        let parts = std::mem::take(&mut self.parts);
        self.add_indexed(&parts, selector, [matches, stale], &mut sums);
        self.parts = parts;
        let factor = self.index.definition.score;
        sums.into_iter().map(move |sum| factor * sum.score + 0.0)
    }

    fn add_indexed(
        &mut self,
        parts: &[ScorePart<'_>],
        selector: &Selector<'_, '_>,
        [ids, stale]: [&[Id]; 2],
        sums: &mut [Sum],
    ) {
        for part in parts {
            match part {
                _ if selector.steps.is_exhausted() => return,
                ScorePart::Term(number) => self.add_term(*number, selector, [ids, stale], sums),
                ScorePart::If(node, parts) => {
                    let (mut locate, ids) = (locator(ids), selector.select(node, Some(ids)));
                    let places = Vec::from_iter(ids.iter().filter_map(|id| locate(*id)));
                    let mut inner = Vec::from_iter(places.iter().map(|at| sums[*at]));
                    self.add_indexed(parts, selector, [&ids, stale], &mut inner);
                    places.into_iter().zip(inner).for_each(|(at, sum)| sums[at] = sum);
                }
            }
        }
    }

    /// Counts the indexed documents with a term, and adds the term's score to the `sums` of `ids`.
    fn add_term(
        &mut self,
        number: usize,
        selector: &Selector<'_, '_>,
        [ids, stale]: [&[Id]; 2],
        sums: &mut [Sum],
    ) {
        let (index, word, steps) = (self.index, self.terms[number].word, selector.steps);
        let (mut locate, mut found) = (locator(ids), Vec::new());
        let mut add = |id, frequency: f64| {
            if let Some(at) = locate(id).filter(|_| frequency > 0.0) {
                found.extend((sums[at].frequency == 0.0).then_some(at));
                sums[at].frequency += frequency;
            }
        };
        if self.reads_all(word) {
            let mut all = index.set_for(word);
            index.visit_word(word, None, steps, |id, frequency| {
                all.insert(id);
                add(id, frequency);
            });
            self.terms[number].documents += all.count_without(stale);
        } else if index.prefers_tests(word, ids.len()) {
            let frequency = |id: &Id| Some((*id, selector.matcher(*id)?.frequency(word)?));
            ids.iter().filter_map(frequency).for_each(|(id, frequency)| add(id, frequency));
        } else {
            index.visit_word(word, Some(ids), steps, add);
        }
        if let Some(mut documents) = index.known_document_count(word) {
            let mut locate = locator(stale);
            let skip = |id, _| documents -= usize::from(locate(id).is_some());
            index.visit_word(word, Some(stale), steps, skip);
            self.terms[number].documents += documents;
        }
        let factor = self.factor(number);
        for at in found {
            let frequency = std::mem::take(&mut sums[at].frequency);
            sums[at].add(factor, frequency);
        }
    }

    /// Scores a match that the index does not reflect.
    pub(crate) fn score(&self, document: &mut Matcher<'_>) -> f64 {
        let Definition { fields, score, .. } = &*self.index.definition;
        let length = self.index.lengths().fold(0.0, |length, (field, _)| {
            length + fields[field].weight() * document.length(field) as f64
        });
        let mut sum = Sum { norm: self.norm(length), ..Sum::default() };
        self.add(&self.parts, document, &mut sum);
        score * sum.score + 0.0
    }

    fn add(&self, parts: &[ScorePart<'_>], document: &mut Matcher<'_>, sum: &mut Sum) {
        for part in parts {
            match part {
                ScorePart::Term(number) => {
                    if let Some(frequency) = document.frequency(self.terms[*number].word) {
                        sum.add(self.factor(*number), frequency);
                    }
                }
                ScorePart::If(node, parts) if document.matches(node) => {
                    self.add(parts, document, sum)
                }
                ScorePart::If(..) => {}
            }
        }
    }

    /// Returns BM25's length normalization. If the mean length is zero, the length ratio is 1.
    fn norm(&self, length: f64) -> f64 {
        K1 * (1.0 - B + B * if self.mean_length > 0.0 { length / self.mean_length } else { 1.0 })
    }

    /// Returns a term's weight times its inverse document frequency.
    fn factor(&self, number: usize) -> f64 {
        let (all, term) = (self.documents as f64, &self.terms[number]);
        let with_word = term.documents as f64;
        let idf = || libm::log(1.0 + (all - with_word + 0.5) / (with_word + 0.5));
        term.weight * if self.uses_idf { idf() } else { 1.0 }
    }
}

impl Sum {
    fn add(&mut self, factor: f64, frequency: f64) {
        let saturated = frequency * (K1 + 1.0) / (frequency + self.norm);
        // Clear the lowest four bits, so that unequal values stay unequal after rounding. The order
        // for one word then does not depend on whether `factor` includes the IDF.
        self.score += factor * f64::from_bits(saturated.to_bits() & !0xf);
    }
}

/// Divides some scores by the highest one among all matches, which `highest` finds. It is called
/// only if one of the scores is positive.
pub(crate) fn normalize(scores: &mut [f64], highest: impl FnOnce(&[f64]) -> f64) {
    if scores.iter().any(|score| *score > 0.0) {
        let highest = highest(scores);
        scores.iter_mut().for_each(|score| *score /= highest);
    }
}

pub(crate) fn highest(scores: &[f64]) -> f64 {
    scores.iter().copied().fold(0.0, f64::max)
}

/// Appends a node's score parts. `is_match` means that every scored document matches the node.
fn collect<'q>(
    node: &'q Node,
    weight: f64,
    is_match: bool,
    parts: &mut Vec<ScorePart<'q>>,
    terms: &mut Vec<Term<'q>>,
) {
    match node {
        Node::Word(word) => {
            parts.push(ScorePart::Term(terms.len()));
            terms.push(Term { word, weight, documents: 0 });
        }
        Node::Weighted(factor, node) => {
            collect(node, (weight * factor).min(WEIGHT_MAX), is_match, parts, terms);
        }
        Node::Optional(node) => collect(node, weight, false, parts, terms),
        Node::Or(nodes) => nodes.iter().for_each(|it| collect(it, weight, false, parts, terms)),
        Node::And(nodes) => {
            let mut inner = Vec::new();
            nodes.iter().for_each(|it| collect(it, weight, true, &mut inner, terms));
            if is_match || inner.is_empty() {
                parts.extend(inner);
            } else {
                parts.push(ScorePart::If(node, inner));
            }
        }
        _ => {}
    }
}
