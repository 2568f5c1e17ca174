//! Evaluates a query on the posting lists of an index.
//!
//! An intersection starts with its smallest part, and each further part only filters the result so
//! far. So its cost follows the most selective condition, not the size of the index.

use super::Index;
use super::documents::Id;
use crate::keyspace::search::query::matcher::Matcher;
use crate::keyspace::search::query::steps::Steps;
use crate::keyspace::search::query::{Node, Pattern, Word};
use crate::keyspace::search::source::Source;

/// Testing one document costs about as much as reading this many postings.
const POSTINGS_PER_TEST: usize = 32;

/// An index, and access to the documents for the conditions that postings cannot decide.
pub(crate) struct Selector<'a, 's> {
    pub(crate) index: &'a Index,
    pub(crate) steps: &'s Steps<'s>,
    pub(crate) load: &'s dyn Fn(&[u8]) -> Option<Source<'a>>,
}

/// Upper bounds for the evaluation of a query. They are the same on every node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Estimate {
    pub(crate) matches: usize,
    /// The postings that are read, or their equivalent.
    pub(crate) steps: usize,
    /// How often a document is tested directly.
    pub(crate) tests: usize,
}

impl Selector<'_, '_> {
    /// Returns the sorted IDs of the matching documents: of all, or of some sorted candidates.
    pub(crate) fn select(&self, node: &Node, among: Option<&[Id]>) -> Vec<Id> {
        let index = self.index;
        let candidates = || among.map_or_else(|| index.documents.ids(), <[Id]>::to_vec);
        match node {
            _ if among.is_some_and(<[Id]>::is_empty) || self.steps.is_exhausted() => Vec::new(),
            Node::All | Node::Optional(_) => candidates(),
            Node::Weighted(_, part) => self.select(part, among),
            Node::And(parts) => self.intersect(parts, among),
            Node::Or(parts) => self.unite(parts, among),
            Node::Not(part) => keep(candidates(), &self.select(part, among), false),
            Node::Term(field, pattern) => {
                let postings = &index.columns[*field].terms;
                let is_few =
                    |ids: &&[Id]| is_testing_cheaper(ids.len(), postings.span(pattern).len());
                match (among.filter(is_few), pattern) {
                    (None, _) => restrict(postings.find(pattern, self.steps), among),
                    (Some(ids), Pattern::Exact(term)) => {
                        ids.iter().copied().filter(|id| postings.contains(term, *id)).collect()
                    }
                    (Some(ids), _) => self.test(node, ids.to_vec()),
                }
            }
            Node::Word(word) => match among {
                Some(ids) if index.prefers_tests(word, ids.len()) => self.test(node, ids.to_vec()),
                _ => {
                    let mut found = index.set_for(word);
                    index.visit_word(word, among, self.steps, |id, _| found.insert(id));
                    restrict(found.into_sorted(), among)
                }
            },
            Node::Phrase { words, .. } => self.test(node, self.intersect(words, among)),
            Node::Missing(field) => {
                let missing = &index.columns[*field].missing;
                match among.filter(|ids| is_testing_cheaper(ids.len(), missing.len())) {
                    Some(ids) => {
                        ids.iter().copied().filter(|id| missing.contains(&[], *id)).collect()
                    }
                    None => restrict(missing.find(&Pattern::Exact(Vec::new()), self.steps), among),
                }
            }
            Node::Within(ball) => {
                let mut ids = Vec::new();
                index.measure((ball.field, &ball.probe), among, self.steps, |id, distance| {
                    ids.extend(ball.contains(distance).then_some(id));
                });
                ids
            }
            Node::Keys(keys) => {
                let mut ids: Vec<Id> =
                    keys.iter().filter_map(|it| index.documents.id(it)).collect();
                ids.sort_unstable();
                restrict(ids, among)
            }
        }
    }

    fn intersect(&self, parts: &[Node], among: Option<&[Id]>) -> Vec<Id> {
        let mut found: Option<Vec<Id>> = None;
        for part in self.index.smallest_first(parts) {
            found = Some(self.select(part, found.as_deref().or(among)));
        }
        found.expect("an intersection has parts")
    }

    fn unite(&self, parts: &[Node], among: Option<&[Id]>) -> Vec<Id> {
        let (mut ids, mut distinct) = (Vec::new(), 0);
        for (number, part) in parts.iter().enumerate() {
            ids.extend(self.select(part, among));
            if ids.len() > 2 * distinct || number + 1 == parts.len() {
                // The stable sort merges sorted runs.
                ids.sort();
                ids.dedup();
                distinct = ids.len();
            }
        }
        ids
    }

    pub(crate) fn matcher(&self, id: Id) -> Option<Matcher<'_>> {
        let key = self.index.documents.key(id);
        Some(Matcher::new(&self.index.definition, key, (self.load)(key)?, self.steps))
    }

    /// Keeps the candidates whose documents match.
    fn test(&self, node: &Node, mut ids: Vec<Id>) -> Vec<Id> {
        ids.retain(|id| self.matcher(*id).is_some_and(|mut it| it.matches(node)));
        ids
    }
}

impl Index {
    /// Estimates [`Selector::select`] on a number of candidates.
    pub(crate) fn estimate(&self, node: &Node, among: usize) -> Estimate {
        match node {
            Node::All | Node::Optional(_) => Estimate { matches: among, steps: among, tests: 0 },
            Node::Weighted(_, part) => self.estimate(part, among),
            Node::Word(word) => self.estimate_word(word, among),
            Node::And(parts) => self.estimate_intersection(parts, among),
            Node::Or(parts) => parts.iter().fold(Estimate::default(), |sum, part| {
                let part = self.estimate(part, among);
                sum.then(Estimate { matches: among.min(sum.matches + part.matches), ..part })
            }),
            Node::Not(part) => self.estimate(part, among).then(self.estimate(&Node::All, among)),
            Node::Term(field, pattern) => {
                let postings = self.columns[*field].terms.span(pattern).len();
                let found =
                    estimate_lists((1, postings), among, matches!(pattern, Pattern::Exact(_)));
                // Computing a point's distance takes as long as reading several postings.
                let factor = if matches!(pattern, Pattern::Points(..)) { 8 } else { 1 };
                Estimate { steps: found.steps * factor, ..found }
            }
            Node::Phrase { words, .. } => {
                let found = self.estimate_intersection(words, among);
                Estimate { tests: found.tests + found.matches, ..found }
            }
            Node::Missing(field) => {
                estimate_lists((1, self.columns[*field].missing.len()), among, true)
            }
            Node::Within(ball) => {
                let steps = self.estimate_distances(ball.field, ball.probe.dimensions(), among);
                Estimate { matches: among, steps, tests: 0 }
            }
            Node::Keys(keys) => {
                let steps = keys.len() * POSTINGS_PER_TEST;
                Estimate { matches: among.min(keys.len()), steps, tests: 0 }
            }
        }
    }

    pub(crate) fn estimate_word(&self, word: &Word, among: usize) -> Estimate {
        estimate_lists(self.word_size(word), among, !word.is_glob())
    }

    /// Estimates the steps of [`Index::measure`] on a number of candidates.
    pub(crate) fn estimate_distances(
        &self,
        field: usize,
        dimensions: usize,
        among: usize,
    ) -> usize {
        let vectors = self.columns[field].vectors.as_ref().map_or(0, |vectors| vectors.len());
        among * vectors.div_ceil(self.documents.len().max(1)) * (1 + dimensions / 64)
    }

    fn estimate_intersection(&self, parts: &[Node], among: usize) -> Estimate {
        let all = Estimate { matches: among, ..Estimate::default() };
        self.smallest_first(parts).fold(all, |sum, part| sum.then(self.estimate(part, sum.matches)))
    }

    fn smallest_first<'n>(&self, parts: &'n [Node]) -> impl Iterator<Item = &'n Node> + use<'n> {
        let mut parts: Vec<&Node> = parts.iter().collect();
        parts.sort_by_cached_key(|part| self.size(part));
        parts.into_iter()
    }

    /// Returns a bound for the number of matches. Unlike an estimate, it visits each node once.
    fn size(&self, node: &Node) -> usize {
        match node {
            Node::And(parts) | Node::Phrase { words: parts, .. } => {
                parts.iter().map(|part| self.size(part)).min().unwrap_or(0)
            }
            Node::Or(parts) => parts.iter().map(|it| self.size(it)).fold(0, usize::saturating_add),
            Node::Term(field, pattern) => self.columns[*field].terms.span(pattern).len(),
            Node::Missing(field) => self.columns[*field].missing.len(),
            Node::Keys(keys) => keys.len(),
            Node::Word(word) => self.word_size(word).1,
            Node::Weighted(_, part) => self.size(part),
            Node::All | Node::Optional(_) | Node::Not(_) | Node::Within(_) => usize::MAX,
        }
    }
}

impl Estimate {
    /// Adds the work of a later stage, and takes its matches.
    pub(crate) fn then(self, next: Self) -> Self {
        let (steps, tests) = (self.steps + next.steps, self.tests + next.tests);
        Self { matches: next.matches, steps, tests }
    }
}

/// Estimates reading `lists` lists with `postings` in total. `is_exact` means one term per list.
fn estimate_lists((lists, postings): (usize, usize), among: usize, is_exact: bool) -> Estimate {
    let tests = if !is_exact && is_testing_cheaper(among, postings) { among } else { 0 };
    let steps = lists.max(1) * POSTINGS_PER_TEST + postings.min(lists * among * POSTINGS_PER_TEST);
    Estimate { matches: postings.min(among), steps, tests }
}

/// Returns whether testing each candidate is cheaper than reading the postings.
pub(super) fn is_testing_cheaper(candidates: usize, postings: usize) -> bool {
    candidates * POSTINGS_PER_TEST < postings
}

fn restrict(ids: Vec<Id>, among: Option<&[Id]>) -> Vec<Id> {
    match among {
        Some(among) => keep(ids, among, true),
        None => ids,
    }
}

/// Keeps the sorted IDs that are in another sorted list, or those that are not.
fn keep(mut ids: Vec<Id>, others: &[Id], is_wanted: bool) -> Vec<Id> {
    let mut find = locator(others);
    ids.retain(|id| find(*id).is_some() == is_wanted);
    ids
}

/// Returns a function that finds the position of an ID in a sorted list. It is fastest if the IDs
/// ascend.
pub(crate) fn locator(ids: &[Id]) -> impl FnMut(Id) -> Option<usize> {
    let (mut start, mut last) = (0, 0);
    move |id| {
        if id < std::mem::replace(&mut last, id) {
            start = 0;
        }
        if *ids.get(start)? < id {
            // A galloping search costs the logarithm of the distance.
            let (rest, mut end) = (&ids[start..], 1);
            while rest.get(end).is_some_and(|other| *other < id) {
                end *= 2;
            }
            start += rest[..end.min(rest.len())].partition_point(|other| *other < id);
        }
        (ids.get(start) == Some(&id)).then_some(start)
    }
}
