//! Finds the page of results that FT.SEARCH asks for. Ties are broken by key, so every node returns
//! the same results.

use std::cmp::Reverse;

use super::documents::Finder;
use super::estimate::Estimator;
use super::rank::{Best, Folded, Rank, SortValue};
use super::request::{Order, Property, Request};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::field::Values;
use crate::keyspace::search::index::documents::Id;
use crate::keyspace::search::query::Query;
use crate::keyspace::search::score::{self, Scorer};
use crate::keyspace::search::terms;

/// The number of matches, and the keys of the requested page.
pub(super) struct Found<'a> {
    pub(super) total: usize,
    pub(super) keys: Vec<&'a [u8]>,
}

pub(super) struct Search<'s, 'a> {
    pub(super) finder: &'s Finder<'a>,
    pub(super) request: &'s Request,
}

impl<'a> Search<'_, 'a> {
    /// Returns the page of matches, and the score of each if the request asks for scores.
    pub(super) fn find(&self) -> Result<(Found<'a>, Vec<f64>), Reply> {
        let Request { query, page, .. } = self.request;
        Estimator(self.finder).begin(query, self.request.scoring(), page.end)?;
        let scorer = self
            .request
            .is_ranked
            .then(|| Scorer::new(self.finder.index, &query.filter, self.request.has_scores));
        let (found, mut scores) = match scorer.filter(|scorer| !scorer.is_constant()) {
            Some(scorer) => self.best_scores(scorer),
            None => {
                let found = self.evaluate();
                let scores =
                    self.request.has_scores.then(|| self.finder.scores(&query.filter, &found.keys));
                (found, scores.unwrap_or_default())
            }
        };
        if self.request.normalizes_scores && self.request.has_scores {
            score::normalize(&mut scores, |page| self.highest_score(page));
        }
        self.finder.steps.check().map(|()| (found, scores))
    }

    /// Returns the highest score among all matches, given the scores of a non-empty page.
    fn highest_score(&self, page_scores: &[f64]) -> f64 {
        let (finder, Request { query, page, is_ranked, .. }) = (self.finder, self.request);
        if *is_ranked && page.start == 0 {
            page_scores[0]
        } else if let Some(count) = query.nearest {
            let keys = finder.nearest(query, finder.select(&query.filter).as_deref(), count);
            score::highest(&finder.scores(&query.filter, &keys))
        } else {
            let (scorer, mut highest) = (Scorer::new(finder.index, &query.filter, true), 0.0);
            finder.visit_scored(&query.filter, (scorer, true), |it, _| highest = it.max(highest));
            highest
        }
    }

    fn best_scores(&self, scorer: Scorer<'_>) -> (Found<'a>, Vec<f64>) {
        let (filter, page) = (&self.request.query.filter, &self.request.page);
        let (mut best, mut total) = (Best::new(page.end), 0);
        // A score is never negative, so its bit pattern sorts in the same order as its value.
        self.finder.visit_scored(filter, (scorer, self.request.has_scores), |score, key| {
            total += 1;
            let rank = Reverse(score.to_bits());
            if best.worst().is_none_or(|(worst, _)| rank <= *worst) {
                best.offer((rank, key.unwrap_or_else(|id| self.finder.index.documents.key(id))));
            }
        });
        let hits = best.into_sorted().into_iter().skip(page.start);
        let (keys, scores) = hits.map(|(Reverse(bits), key)| (key, f64::from_bits(bits))).unzip();
        (Found { total, keys }, scores)
    }

    fn evaluate(&self) -> Found<'a> {
        let Request { query, order, page, .. } = self.request;
        let (mut best, mut total) = (Best::new(page.end), 0);
        let mut offer = |key| {
            total += 1;
            if !page.is_empty() {
                best.offer((
                    order.map_or(Rank::Missing, |order| self.rank(query, order, key)),
                    key,
                ));
            }
        };
        let ids = self.finder.select(&query.filter);
        if let Some(count) = query.nearest {
            let keys = self.finder.nearest(query, ids.as_deref(), count);
            if order.is_none() {
                let total = keys.len();
                return Found {
                    total,
                    keys: keys.into_iter().take(page.end).skip(page.start).collect(),
                };
            }
            keys.into_iter().for_each(offer);
        } else if let Some(found) = self.walk_keys(ids.as_deref()) {
            return found;
        } else if let Some(found) = self.walk_numbers(ids.as_deref()) {
            return found;
        } else {
            self.finder.visit_selected(&query.filter, ids, &mut offer);
        }
        let keys = best.into_sorted().into_iter().skip(page.start).map(|(_, key)| key).collect();
        Found { total, keys }
    }

    /// Finds a page in the order of the keys without looking at every match, if that is cheaper.
    fn walk_keys(&self, ids: Option<&[Id]>) -> Option<Found<'a>> {
        let (documents, page) = (&self.finder.index.documents, &self.request.page);
        let total = ids.map_or(documents.len(), <[Id]>::len);
        let is_cheap =
            page.is_empty() || self.request.order.is_none() && total >= documents.len() / 8;
        (is_cheap && self.finder.is_exact()).then(|| {
            let is_match = |(_, id): &(_, Id)| ids.is_none_or(|ids| ids.binary_search(id).is_ok());
            let matches = documents.iter().filter(is_match).map(|(key, _)| key);
            Found { total, keys: matches.skip(page.start).take(page.len()).collect() }
        })
    }

    /// Finds a page in the order of a numeric field from its postings, without loading every match.
    /// Gives up if the matches are too rare among the first postings.
    fn walk_numbers(&self, ids: Option<&[Id]>) -> Option<Found<'a>> {
        const POSTINGS_PER_MATCH: usize = 2;
        let Request { query, order, page, .. } = self.request;
        let total = ids.map_or(self.finder.index.documents.len(), <[Id]>::len);
        let order = order.filter(|_| self.finder.is_exact() && page.end < total)?;
        let Property::Field(field) = order.by else { return None };
        let mut best = Best::new(page.end);
        let postings = self.finder.index.numbers(field, order.is_descending)?;
        for (number, id) in postings.take(total * POSTINGS_PER_MATCH) {
            let rank = Rank::of(SortValue::Number(number), order.is_descending);
            if best.worst().is_some_and(|(worst, _)| *worst < rank) {
                let keys = best.into_sorted().into_iter().skip(page.start).map(|(_, key)| key);
                return Some(Found { total, keys: keys.collect() });
            }
            // A document has a posting for each of its numbers, but only the first one ranks it.
            if ids.is_none_or(|ids| ids.binary_search(&id).is_ok())
                && let hit = (rank, self.finder.index.documents.key(id))
                && best.worst().is_none_or(|worst| hit < *worst)
                && self.rank(query, order, hit.1) == hit.0
            {
                best.offer(hit);
            }
        }
        None
    }

    fn rank(&self, query: &Query, order: Order, key: &[u8]) -> Rank<SortValue<'a>> {
        let value = self.finder.load(key).and_then(|source| match order.by {
            Property::Distance(at) => {
                let distance = self.finder.distance(source, &query.distances[at].1)?;
                Some(SortValue::Number(terms::number(distance.into())))
            }
            Property::Field(at) => {
                let field = &self.finder.index.definition.fields[at];
                match source.values(field)? {
                    Values::Numbers(all) => Some(SortValue::Number(terms::number(*all.first()?))),
                    Values::Strings(all) if field.ignores_case_in_order() => {
                        Some(SortValue::Folded(Folded(all.into_iter().next()?)))
                    }
                    Values::Strings(all) => all.into_iter().next().map(SortValue::Bytes),
                    Values::Missing | Values::Points(_) | Values::Vectors(_) => None,
                }
            }
        });
        value.map_or(Rank::Missing, |value| Rank::of(value, order.is_descending))
    }
}
