//! Finds the results of a search, and orders them.
//!
//! The index answers for the documents that it reflects at the reader's time. The others are tested
//! one by one: those that its build has not reached, and hashes with expired fields that await
//! removal. Ties are broken by key, so every node returns the same results.

use super::rank::{Best, Folded, Rank, SortValue};
use super::request::{Content, Order, Property, Request};
use crate::keyspace::db::indexes::unbuilt;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::tables::Table;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::catalog::COMPLETE;
use crate::keyspace::search::field::{Options, Values};
use crate::keyspace::search::index::Index;
use crate::keyspace::search::index::documents::Id;
use crate::keyspace::search::index::select::{Estimate, Selector};
use crate::keyspace::search::query::matcher::Matcher;
use crate::keyspace::search::query::steps::{STEPS_MAX, Steps};
use crate::keyspace::search::query::{Ball, Node, Query};
use crate::keyspace::search::source::Source;
use crate::keyspace::search::terms;

/// Looking up a small document and testing it costs about as much as this many elements.
pub(super) const ELEMENTS_PER_TEST: usize = 8;
/// Reading this many postings costs as much as one element.
const STEPS_PER_ELEMENT: usize = 8;
/// Testing or returning this many bytes of a document costs as much as one element.
const BYTES_PER_ELEMENT: usize = 64;
/// Estimating a longer query would itself take too long on the event loop.
const ESTIMATED_CONDITIONS_MAX: usize = 128;
/// The working memory of one result, before it becomes a reply.
const HIT_BYTES: usize = 64;

/// An index at the state of a reader.
pub(super) struct Finder<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) index: &'a Index,
    table: &'a Table,
    /// Whether the table has expired keys or hash fields that await removal.
    has_expired: bool,
    steps: Steps,
}

/// The number of matches, and the keys of the requested page.
pub(super) struct Found<'a> {
    pub(super) total: usize,
    pub(super) keys: Vec<&'a [u8]>,
}

/// The elements that a search visits, and its working memory in bytes. Both are local estimates.
pub(super) struct Needs {
    pub(super) work: usize,
    pub(super) memory: usize,
}

impl<'a> Finder<'a> {
    pub(super) fn new(reader: &Reader<'a>, index: &'a Index) -> Self {
        let (table, time) = (reader.tables.get(reader.db), reader.expiry_time);
        let has_expired = table.deadlines.is_due(time) || table.field_deadlines.is_due(time);
        Self { reader: *reader, index, table, has_expired, steps: Steps::default() }
    }

    /// Returns the unexpired part of a document.
    pub(super) fn load(&self, key: &[u8]) -> Option<Source<'a>> {
        let value = self.reader.get(key)?.value();
        Source::of(&self.index.definition, key, value, self.reader.expiry_time)
    }

    /// Returns whether the index reflects every document as it is now.
    pub(super) fn is_exact(&self) -> bool {
        !self.has_expired && self.index.built_until == COMPLETE
    }

    /// Returns whether nothing of an indexed document has expired.
    fn is_current(&self, key: &[u8]) -> bool {
        let is_whole =
            |item: &Item| item.field_deadline().is_none_or(|it| self.reader.expiry_time < it);
        !self.has_expired || self.reader.get(key).is_some_and(is_whole)
    }

    /// Returns the matching documents for which the index cannot answer.
    fn unindexed(&self, filter: &Node) -> impl Iterator<Item = (&'a [u8], Source<'a>)> {
        let (definition, time) = (&*self.index.definition, self.reader.expiry_time);
        let (store, built_until) = (self.reader.store, self.index.built_until);
        let due = self.table.field_deadlines.iter().take_while(move |(at, _)| *at <= time);
        let due = due.filter_map(|(_, key)| store.get(key));
        let items =
            due.filter(move |it| it.position < built_until).chain(unbuilt(self.index, store));
        items.filter_map(move |item| {
            let (key, source) =
                (item.key(), Source::of(definition, item.key(), item.value(), time)?);
            let is_match = item.is_live(time)
                && Matcher::new(definition, key, source, &self.steps).matches(filter);
            (is_match && source.fits(definition)).then_some((key, source))
        })
    }

    /// Returns the sorted IDs of the matches in the index, or `None` for all.
    fn select(&self, filter: &Node) -> Option<Vec<Id>> {
        let selector =
            Selector { index: self.index, steps: &self.steps, load: &|key| self.load(key) };
        (!matches!(filter, Node::All)).then(|| selector.select(filter, None))
    }

    /// Visits the key of each match, in no particular order.
    pub(super) fn visit(&self, filter: &Node, each: impl FnMut(&'a [u8])) {
        self.visit_selected(filter, self.select(filter), each);
    }

    fn visit_selected(&self, filter: &Node, ids: Option<Vec<Id>>, mut each: impl FnMut(&'a [u8])) {
        let documents = &self.index.documents;
        let all = ids.is_none().then(|| documents.iter().map(|(key, _)| key));
        let keys = ids.into_iter().flatten().map(|id| documents.key(id));
        keys.chain(all.into_iter().flatten())
            .filter(|key| self.is_current(key))
            .for_each(&mut each);
        self.unindexed(filter).for_each(|(key, _)| each(key));
    }

    pub(super) fn find(&self, request: &Request) -> Result<Found<'a>, Reply> {
        let Request { query, page, .. } = request;
        let (filter, scanned) = (self.estimate_filter(query), self.scanned());
        let steps = filter.steps + (filter.tests + scanned) * query.conditions * 4;
        self.steps.begin(&query.filter, steps)?;
        let held = page.end.max(query.nearest.unwrap_or(0)).min(filter.matches + scanned);
        self.reader.check_memory(held * HIT_BYTES)?;
        let found = self.evaluate(request);
        self.steps.check().map(|()| found)
    }

    fn evaluate(&self, request: &Request) -> Found<'a> {
        let Request { query, order, page, .. } = request;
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
        let ids = self.select(&query.filter);
        if let Some(count) = query.nearest {
            let keys = self.nearest(query, ids.as_deref(), count);
            if order.is_none() {
                let total = keys.len();
                return Found {
                    total,
                    keys: keys.into_iter().take(page.end).skip(page.start).collect(),
                };
            }
            keys.into_iter().for_each(offer);
        } else if let Some(found) = self.walk_keys(request, ids.as_deref()) {
            return found;
        } else if let Some(found) = self.walk_numbers(request, ids.as_deref()) {
            return found;
        } else {
            self.visit_selected(&query.filter, ids, &mut offer);
        }
        let keys = best.into_sorted().into_iter().skip(page.start).map(|(_, key)| key).collect();
        Found { total, keys }
    }

    /// Finds a page in the order of the keys without looking at every match, if that is cheaper.
    fn walk_keys(&self, request: &Request, ids: Option<&[Id]>) -> Option<Found<'a>> {
        let (documents, page) = (&self.index.documents, &request.page);
        let total = ids.map_or(documents.len(), <[Id]>::len);
        let is_cheap = page.is_empty() || request.order.is_none() && total >= documents.len() / 8;
        (is_cheap && self.is_exact()).then(|| {
            let is_match = |(_, id): &(_, Id)| ids.is_none_or(|ids| ids.binary_search(id).is_ok());
            let matches = documents.iter().filter(is_match).map(|(key, _)| key);
            Found { total, keys: matches.skip(page.start).take(page.len()).collect() }
        })
    }

    /// Finds a page in the order of a numeric field from its postings, without loading every match.
    /// Gives up if the matches are too rare among the first postings.
    fn walk_numbers(&self, request: &Request, ids: Option<&[Id]>) -> Option<Found<'a>> {
        const POSTINGS_PER_MATCH: usize = 2;
        let Request { query, order, page, .. } = request;
        let total = ids.map_or(self.index.documents.len(), <[Id]>::len);
        let order = order.filter(|_| self.is_exact() && page.end < total)?;
        let Property::Field(field) = order.by else { return None };
        let mut best = Best::new(page.end);
        let postings = self.index.numbers(field, order.is_descending)?;
        for (number, id) in postings.take(total * POSTINGS_PER_MATCH) {
            let rank = Rank::of(SortValue::Number(number), order.is_descending);
            if best.worst().is_some_and(|(worst, _)| *worst < rank) {
                let keys = best.into_sorted().into_iter().skip(page.start).map(|(_, key)| key);
                return Some(Found { total, keys: keys.collect() });
            }
            // A document has a posting for each of its numbers, but only the first one ranks it.
            if ids.is_none_or(|ids| ids.binary_search(&id).is_ok())
                && let hit = (rank, self.index.documents.key(id))
                && best.worst().is_none_or(|worst| hit < *worst)
                && self.rank(query, order, hit.1) == hit.0
            {
                best.offer(hit);
            }
        }
        None
    }

    /// Returns the keys of the nearest matches, in order.
    fn nearest(&self, query: &Query, ids: Option<&[Id]>, count: usize) -> Vec<&'a [u8]> {
        let (ball, mut best) = (&query.distances[0].1, Best::new(count));
        self.index.measure((ball.field, &ball.probe), ids, |id, distance| {
            let distance = terms::number(distance.into());
            if best.worst().is_none_or(|(worst, _)| distance <= *worst)
                && let key = self.index.documents.key(id)
                && self.is_current(key)
            {
                best.offer((distance, key));
            }
        });
        for (key, source) in self.unindexed(&query.filter) {
            if let Some(distance) = self.distance(source, ball) {
                best.offer((terms::number(distance.into()), key));
            }
        }
        best.into_sorted().into_iter().map(|(_, key)| key).collect()
    }

    /// Returns the distance of a document, if it is within a ball.
    pub(super) fn distance(&self, source: Source<'_>, ball: &Ball) -> Option<f32> {
        let distance = source.distance(&self.index.definition.fields[ball.field], &ball.probe);
        distance.filter(|distance| ball.contains(*distance))
    }

    fn rank(&self, query: &Query, order: Order, key: &[u8]) -> Rank<'a> {
        let value = self.load(key).and_then(|source| match order.by {
            Property::Distance(at) => {
                let distance = self.distance(source, &query.distances[at].1)?;
                Some(SortValue::Number(terms::number(distance.into())))
            }
            Property::Field(at) => {
                let field = &self.index.definition.fields[at];
                let folds = field.has(Options::SORTABLE)
                    && !field.options.intersects(Options::UNF | Options::CASESENSITIVE);
                match source.values(field)? {
                    Values::Numbers(all) => Some(SortValue::Number(terms::number(*all.first()?))),
                    Values::Strings(all) if folds => {
                        Some(SortValue::Folded(Folded(all.into_iter().next()?)))
                    }
                    Values::Strings(all) => all.into_iter().next().map(SortValue::Bytes),
                    Values::Missing | Values::Vectors(_) => None,
                }
            }
        });
        value.map_or(Rank::Missing, |value| Rank::of(value, order.is_descending))
    }
}

/// Estimates.
impl Finder<'_> {
    /// Returns a bound for the keys that are tested one by one.
    pub(super) fn scanned(&self) -> usize {
        match self.index.built_until {
            COMPLETE => self.table.field_deadlines.count_due(self.reader.expiry_time),
            _ => self.reader.store.len(),
        }
    }

    fn estimate_filter(&self, query: &Query) -> Estimate {
        self.index.estimate(&query.filter, self.index.documents.len())
    }

    pub(super) fn estimate(&self, request: &Request) -> Needs {
        let Request { query, order, page, content, .. } = request;
        let worst = Estimate { matches: self.index.documents.len(), steps: STEPS_MAX, tests: 0 };
        let is_short = query.conditions <= ESTIMATED_CONDITIONS_MAX;
        let Estimate { matches, mut steps, mut tests } =
            if is_short { self.estimate_filter(query) } else { worst };
        // A short hash field takes this many times more space in a reply.
        let stored = 16 * self.reader.store.used_memory() as usize;
        let is_complete = self.index.built_until == COMPLETE;
        let largest = if is_complete { self.index.largest_document } else { stored };
        let mut ranked = matches + self.scanned();
        if let Some(count) = query.nearest {
            let ball = &query.distances[0].1;
            steps += self.index.estimate_distances(ball.field, ball.probe.dimensions(), matches);
            ranked = ranked.min(count);
        }
        tests += self.scanned() + if order.is_some() { ranked } else { 0 };
        let (returned, copies) = match content {
            Content::Nothing => (0, 0),
            Content::Whole => (ranked.min(page.len()), 1),
            Content::Selected(fields) => (ranked.min(page.len()), fields.len()),
        };
        let bytes = |documents: usize| documents.saturating_mul(largest).min(stored);
        let lookups = if self.has_expired { ELEMENTS_PER_TEST } else { 1 };
        let work = steps / STEPS_PER_ELEMENT
            + matches * lookups
            + (tests + returned * copies) * ELEMENTS_PER_TEST
            + (bytes(tests) + bytes(returned) * copies) / BYTES_PER_ELEMENT;
        // A reply has a form for each protocol, with several parts for each value.
        let replies = ranked.min(page.end) * 1024 + returned * copies * 256 + 2 * bytes(returned);
        Needs { work, memory: replies + (matches + ranked) * 2 * size_of::<Id>() }
    }
}
