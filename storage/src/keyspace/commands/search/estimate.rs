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
/// So would parsing a longer text.
pub(super) const PARSED_BYTES_MAX: usize = 16 << 10;
/// Scoring evaluates an alternative's conditions again.
const REPEATED_CONDITIONS_MAX: usize = 262_144;
/// The working memory of one result, before it becomes a reply.
pub(super) const HIT_BYTES: usize = 64;

/// The elements that a search visits, and its working memory in bytes. Both are local estimates.
pub(super) struct Needs {
    pub(super) work: usize,
    pub(super) memory: usize,
}

pub(super) struct Estimator<'e, 'a>(pub(super) &'e Finder<'a>);

impl Estimator<'_, '_> {
    /// Returns a bound for the keys that are tested one by one.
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
            // The statistics look up the expired keys, and read the scanned ones again.
            let expired = self.0.table.deadlines.count_due(self.0.reader.expiry_time);
            let steps = sum.steps + expired * ELEMENTS_PER_TEST * STEPS_PER_ELEMENT;
            (Estimate { steps, tests: sum.tests + self.scanned(), ..sum }, scorer.bytes_per_match())
        })
    }

    /// Starts a search that holds up to `count` results, unless it must exceed a limit.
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

    /// Returns the most bytes that some documents take in a reply.
    pub(super) fn bytes(&self, documents: usize) -> usize {
        // A short hash field takes this many times more space in a reply.
        let stored = 16 * self.0.reader.store.used_memory() as usize;
        let is_complete = self.0.index.built_until == COMPLETE;
        let largest = if is_complete { self.0.index.largest_document } else { stored };
        documents.saturating_mul(largest).min(stored)
    }

    /// Returns the elements that reading some documents costs.
    pub(super) fn reading(&self, documents: usize) -> usize {
        documents * ELEMENTS_PER_TEST + self.bytes(documents) / BYTES_PER_ELEMENT
    }

    /// Estimates the evaluation of a query. Also returns the most results that it has.
    pub(super) fn estimate_query(&self, query: &Query, scoring: Scoring) -> (Needs, usize) {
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
        let work = steps / STEPS_PER_ELEMENT + matches * lookups + self.reading(tests);
        let memory = matches.max(results) * (4 * size_of::<Id>() + match_bytes);
        (Needs { work, memory }, results)
    }

    /// Estimates a reply of some results, which have `values` values or else all of theirs.
    pub(super) fn estimate_reply(&self, results: usize, values: Option<usize>) -> Needs {
        let copies = values.unwrap_or(1);
        // A reply has a form for each protocol, with several parts for each value.
        let memory = results * (1024 + copies * 256) + 2 * self.bytes(results * copies.min(1));
        Needs { work: self.reading(results) * copies, memory }
    }

    pub(super) fn estimate(&self, request: &Request) -> Needs {
        let Request { query, order, page, content, .. } = request;
        let (found, results) = self.estimate_query(query, request.scoring());
        let values = match content {
            Content::Nothing => Some(0),
            Content::Whole => None,
            Content::Selected(fields) => Some(fields.len()),
        };
        let reply = self.estimate_reply(results.min(page.len()), values);
        let sorting = if order.is_some() { self.reading(results) } else { 0 };
        let memory = found.memory + results.min(page.end) * HIT_BYTES + reply.memory;
        let is_costly =
            matches!(content, Content::Selected(all) if all.iter().any(|it| it.1.is_costly()));
        Needs {
            work: if is_costly { usize::MAX } else { found.work + sorting + reply.work },
            memory,
        }
    }
}
