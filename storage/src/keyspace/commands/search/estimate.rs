//! Estimates of a search: for its step limit, and for the choice of the thread that runs it.

use super::documents::Finder;
use super::request::{Content, Request, Scoring};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::catalog::COMPLETE;
use crate::keyspace::search::index::documents::Id;
use crate::keyspace::search::index::select::Estimate;
use crate::keyspace::search::query::Query;
use crate::keyspace::search::query::steps::STEPS_MAX;
use crate::keyspace::search::score::Scorer;
use crate::keyspace::search::words::limit_error;

/// Looking up a small document and testing it costs about as much as this many elements.
pub(super) const ELEMENTS_PER_TEST: usize = 8;
/// Reading this many postings costs as much as one element.
const STEPS_PER_ELEMENT: usize = 8;
/// Testing or returning this many bytes of a document costs as much as one element.
pub(super) const BYTES_PER_ELEMENT: usize = 64;
/// Estimating a longer query would itself take too long on the event loop.
const ESTIMATED_CONDITIONS_MAX: usize = 128;
/// Parsing a longer query would take too long on the event loop.
pub(super) const PARSED_BYTES_MAX: usize = 16 << 10;
/// The most conditions that scoring may evaluate again; see [`Scorer::repeated_conditions`].
const REPEATED_CONDITIONS_MAX: usize = 262_144;
/// The working memory of one result, before it becomes a reply.
pub(super) const HIT_BYTES: usize = 64;

/// The elements that a search visits, and its working memory in bytes. Both are local estimates.
pub(super) struct SearchCost {
    pub(super) work: usize,
    pub(super) memory: usize,
}

pub(super) struct Estimator<'e, 'a>(pub(super) &'e Finder<'a>);

impl Estimator<'_, '_> {
    /// Returns an upper bound on the keys that the index cannot answer for, which are tested
    /// singly.
    fn scanned(&self) -> usize {
        match self.0.index.built_until {
            COMPLETE => self.0.table.field_deadlines.count_due(self.0.reader.expiry_time),
            _ => self.0.reader.store.len(),
        }
    }

    /// Estimates finding the matches of the filter, and scoring them. Also returns the working
    /// memory of a match. Returns `None` if scoring evaluates too many conditions again.
    fn estimate_filter(
        &self,
        query: &Query,
        scoring: Scoring,
        repeated_max: usize,
    ) -> Option<(Estimate, usize)> {
        let sum = self.0.index.estimate(&query.filter, self.0.index.documents.len());
        let sum = Estimate { tests: sum.tests + self.scanned(), ..sum };
        let scorer = (scoring != Scoring::None)
            .then(|| Scorer::new(self.0.index, &query.filter, scoring == Scoring::Returned));
        let Some(scorer) = scorer.filter(|it| !it.is_constant()) else { return Some((sum, 0)) };
        (scorer.repeated_conditions() <= repeated_max).then(|| {
            let sum = sum.then(scorer.estimate(sum.matches));
            // The BM25 statistics look up the expired keys, and read the unindexed documents again.
            let expired = self.0.table.deadlines.count_due(self.0.reader.expiry_time);
            let steps = sum.steps + expired * ELEMENTS_PER_TEST * STEPS_PER_ELEMENT;
            (Estimate { steps, tests: sum.tests + self.scanned(), ..sum }, scorer.bytes_per_match())
        })
    }

    /// Starts a search that holds up to `count` results. Fails if its estimate exceeds a limit.
    pub(super) fn begin(&self, query: &Query, scoring: Scoring, count: usize) -> Result<(), Reply> {
        let what = "the number of conditions, counted for each alternative around them,";
        let (filter, match_bytes) = self
            .estimate_filter(query, scoring, REPEATED_CONDITIONS_MAX)
            .ok_or_else(|| limit_error(what, REPEATED_CONDITIONS_MAX))?;
        self.0.steps.begin(&query.filter, filter.steps + filter.tests * query.conditions * 4)?;
        let held = query.nearest.unwrap_or(count).min(filter.matches + self.scanned());
        let scored = filter.matches.min(query.nearest.unwrap_or(usize::MAX));
        self.0.check_memory(held * HIT_BYTES + scored * match_bytes)
    }

    /// Returns an upper bound on the reply bytes of this number of documents.
    pub(super) fn bytes(&self, documents: usize) -> usize {
        // A short hash field takes this many times more space in a reply.
        let stored = 16 * self.0.reader.store.used_memory() as usize;
        let is_complete = self.0.index.built_until == COMPLETE;
        let largest = if is_complete { self.0.index.largest_document } else { stored };
        documents.saturating_mul(largest).min(stored)
    }

    /// Returns the work of reading this number of documents, in elements.
    pub(super) fn read_work(&self, documents: usize) -> usize {
        documents * ELEMENTS_PER_TEST + self.bytes(documents) / BYTES_PER_ELEMENT
    }

    /// Estimates the evaluation of a query. Also returns the most results that it has.
    pub(super) fn estimate_query(&self, query: &Query, scoring: Scoring) -> (SearchCost, usize) {
        let worst = Estimate { matches: self.0.index.documents.len(), steps: STEPS_MAX, tests: 0 };
        let known = (query.conditions <= ESTIMATED_CONDITIONS_MAX)
            .then(|| self.estimate_filter(query, scoring, ESTIMATED_CONDITIONS_MAX));
        let (Estimate { matches, mut steps, tests }, match_bytes) =
            known.flatten().unwrap_or((worst, 2 * HIT_BYTES));
        let mut results = matches + self.scanned();
        if let Some(count) = query.nearest {
            let ball = &query.distances[0].1;
            steps += self.0.index.estimate_distances(ball.field, ball.probe.dimensions(), matches);
            results = results.min(count);
        }
        let lookups = if self.0.has_expired { ELEMENTS_PER_TEST } else { 1 };
        let work = steps / STEPS_PER_ELEMENT + matches * lookups + self.read_work(tests);
        let memory = matches.max(results) * (4 * size_of::<Id>() + match_bytes);
        (SearchCost { work, memory }, results)
    }

    /// Estimates a reply with `results` results of `values` values each. `None` means whole
    /// documents.
    pub(super) fn estimate_reply(&self, results: usize, values: Option<usize>) -> SearchCost {
        let copies = values.unwrap_or(1);
        // A reply has a form for each protocol, with several parts for each value.
        let memory = results * (1024 + copies * 256) + 2 * self.bytes(results * copies.min(1));
        SearchCost { work: self.read_work(results) * copies, memory }
    }

    pub(super) fn estimate(&self, request: &Request) -> SearchCost {
        let Request { query, order, page, content, .. } = request;
        let (found, results) = self.estimate_query(query, request.scoring());
        let values = match content {
            Content::Nothing => Some(0),
            Content::Whole => None,
            Content::Selected(fields) => Some(fields.len()),
        };
        let reply = self.estimate_reply(results.min(page.len()), values);
        let sorting = if order.is_some() { self.read_work(results) } else { 0 };
        let memory = found.memory + results.min(page.end) * HIT_BYTES + reply.memory;
        let is_costly =
            matches!(content, Content::Selected(all) if all.iter().any(|it| it.1.is_costly()));
        SearchCost {
            work: if is_costly { usize::MAX } else { found.work + sorting + reply.work },
            memory,
        }
    }
}
