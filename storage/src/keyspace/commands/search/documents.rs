//! The documents of an index at the state of a reader: which match a filter, and their scores.
//!
//! The index answers for the documents that it reflects at the reader's time. The others are tested
//! one by one: those that its build has not reached, and hashes with expired fields that await
//! removal.

use super::rank::Best;
use crate::keyspace::db::indexes::unbuilt;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::tables::Table;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::supervisor::Watchdog;
use crate::keyspace::search::catalog::COMPLETE;
use crate::keyspace::search::field::Location;
use crate::keyspace::search::index::Index;
use crate::keyspace::search::index::documents::Id;
use crate::keyspace::search::index::select::{Selector, locator};
use crate::keyspace::search::query::matcher::Matcher;
use crate::keyspace::search::query::steps::{DOCUMENT_STEPS, Steps};
use crate::keyspace::search::query::{Ball, Node, Query};
use crate::keyspace::search::score::Scorer;
use crate::keyspace::search::source::Source;
use crate::keyspace::search::terms;
use crate::keyspace::values::deadlines::Deadlines;
use crate::keyspace::values::json::limits::Budget;
use crate::keyspace::values::json::value::Json;

/// Finds the documents of one index, as one reader sees the keyspace.
pub(super) struct Finder<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) index: &'a Index,
    pub(super) table: &'a Table,
    /// Whether the table has expired keys or hash fields that await removal.
    pub(super) has_expired: bool,
    pub(super) steps: Steps<'a>,
}

impl<'a> Finder<'a> {
    pub(super) fn new(reader: &Reader<'a>, index: &'a Index) -> Self {
        let (table, time) = (reader.tables.get(reader.db), reader.expiry_time);
        let has_expired = table.deadlines.is_due(time) || table.field_deadlines.is_due(time);
        let steps = Steps::new(Watchdog::new(reader.supervisor));
        Self { reader: *reader, index, table, has_expired, steps }
    }

    /// Checks and announces the total working memory that the search is about to hold.
    pub(super) fn check_memory(&self, bytes: usize) -> Result<(), Reply> {
        self.reader.check_memory(bytes)?;
        self.steps.watchdog.hold(bytes)
    }

    /// Returns the unexpired part of a document.
    pub(super) fn load(&self, key: &[u8]) -> Option<Source<'a>> {
        let value = self.reader.get(key)?.value();
        Source::of(&self.index.definition, key, value, self.reader.expiry_time)
    }

    /// Returns the nodes at a location of a document. It fails beyond a step limit.
    pub(super) fn nodes<'j>(&self, root: &'j Json, at: &Location) -> Result<Vec<&'j Json>, Reply> {
        let Some(path) = &at.path else { return Ok(Vec::new()) };
        let mut budget = Budget::default();
        let allowed = budget.steps_left();
        let nodes = path.select_within(root, &mut budget)?;
        self.steps.spend(allowed - budget.steps_left()).map(|()| nodes)
    }

    /// Returns whether the index reflects every document as it is now.
    pub(super) fn is_exact(&self) -> bool {
        !self.has_expired && self.index.built_until == COMPLETE
    }

    /// Returns whether an indexed document is unexpired, and has no expired hash field.
    fn is_current(&self, key: &[u8]) -> bool {
        let is_whole =
            |item: &Item| item.field_deadline().is_none_or(|it| self.reader.expiry_time < it);
        !self.has_expired || self.reader.get(key).is_some_and(is_whole)
    }

    fn due(&self, deadlines: &'a Deadlines) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let time = self.reader.expiry_time;
        deadlines.iter().take_while(move |(at, _)| *at <= time).map(|(_, key)| key)
    }

    pub(super) fn matcher<'s>(&'s self, key: &'s [u8], source: Source<'s>) -> Matcher<'s> {
        Matcher::new(&self.index.definition, key, source, &self.steps)
    }

    /// Returns the matching documents for which the index cannot answer.
    pub(super) fn unindexed(&self, filter: &Node) -> impl Iterator<Item = (&'a [u8], Source<'a>)> {
        let (definition, time) = (&*self.index.definition, self.reader.expiry_time);
        let (store, built_until) = (self.reader.store, self.index.built_until);
        let due = self.due(&self.table.field_deadlines).filter_map(|key| store.get(key));
        let items =
            due.filter(move |it| it.position < built_until).chain(unbuilt(self.index, store));
        items.take_while(|_| self.steps.tick(DOCUMENT_STEPS)).filter_map(move |item| {
            let (key, source) =
                (item.key(), Source::of(definition, item.key(), item.value(), time)?);
            let is_match = item.is_live(time) && self.matcher(key, source).matches(filter);
            (is_match && source.fits(definition)).then_some((key, source))
        })
    }

    /// Returns the sorted IDs of the matches in the index, or `None` for all.
    pub(super) fn select(&self, filter: &Node) -> Option<Vec<Id>> {
        let selector =
            Selector { index: self.index, steps: &self.steps, load: &|key| self.load(key) };
        (!matches!(filter, Node::All)).then(|| selector.select(filter, None))
    }

    /// Visits the key of each match, in no particular order.
    pub(super) fn visit(&self, filter: &Node, each: impl FnMut(&'a [u8])) {
        self.visit_selected(filter, self.select(filter), each);
    }

    pub(super) fn visit_selected(
        &self,
        filter: &Node,
        ids: Option<Vec<Id>>,
        mut each: impl FnMut(&'a [u8]),
    ) {
        let documents = &self.index.documents;
        let all = ids.is_none().then(|| documents.iter().map(|(key, _)| key));
        let keys = ids.into_iter().flatten().map(|id| documents.key(id));
        keys.chain(all.into_iter().flatten())
            .take_while(|_| self.steps.tick(DOCUMENT_STEPS))
            .filter(|key| self.is_current(key))
            .for_each(&mut each);
        self.unindexed(filter).for_each(|(key, _)| each(key));
    }

    /// Returns the keys of the nearest matches, in order.
    pub(super) fn nearest(&self, query: &Query, ids: Option<&[Id]>, count: usize) -> Vec<&'a [u8]> {
        let (ball, mut best) = (&query.distances[0].1, Best::new(count));
        self.index.measure((ball.field, &ball.probe), ids, &self.steps, |id, distance| {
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
}

impl<'a> Finder<'a> {
    /// Returns the sorted IDs of the indexed documents that have expired in whole or in part.
    pub(super) fn stale(&self) -> Vec<Id> {
        let due = self.due(&self.table.deadlines).chain(self.due(&self.table.field_deadlines));
        let covered = due.filter(|key| self.index.definition.covers(key));
        let mut ids = Vec::from_iter(covered.filter_map(|key| self.index.documents.id(key)));
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Scores the indexed `matches`, sorted by ID, and prepares the scorer for unindexed documents.
    fn score_indexed(
        &self,
        scorer: &mut Scorer<'_>,
        [matches, stale]: [&[Id]; 2],
    ) -> impl Iterator<Item = f64> + use<> {
        for (key, source) in self.unindexed(&Node::All) {
            scorer.count(&mut self.matcher(key, source));
        }
        let selector =
            Selector { index: self.index, steps: &self.steps, load: &|key| self.load(key) };
        scorer.score_indexed(&selector, matches, stale)
    }

    /// Visits the score of each match, with its key or else its ID, in no particular order. If
    /// `is_returned` is false, the scores are valid only for ordering the matches.
    pub(super) fn visit_scored(
        &self,
        filter: &Node,
        (mut scorer, is_returned): (Scorer<'_>, bool),
        mut each: impl FnMut(f64, Result<&'a [u8], Id>),
    ) {
        let mut ids = self.select(filter).unwrap_or_else(|| self.index.documents.ids());
        if self.is_exact() && ids.len() <= usize::from(!is_returned) {
            return ids.into_iter().for_each(|id| each(0.0, Err(id)));
        }
        let stale = self.stale();
        if !stale.is_empty() {
            let mut locate = locator(&stale);
            ids.retain(|id| locate(*id).is_none());
        }
        for (score, id) in self.score_indexed(&mut scorer, [&ids, &stale]).zip(&ids) {
            each(score, Err(*id));
        }
        for (key, source) in self.unindexed(filter) {
            each(scorer.score(&mut self.matcher(key, source)), Ok(key));
        }
    }

    /// Returns the scores of some matches.
    pub(super) fn scores(&self, filter: &Node, keys: &[&[u8]]) -> Vec<f64> {
        let (mut scorer, mut scores) =
            (Scorer::new(self.index, filter, true), vec![0.0; keys.len()]);
        if scorer.is_constant() || keys.is_empty() {
            return scores;
        }
        let (mut indexed, mut others) = (Vec::new(), Vec::new());
        for (at, key) in keys.iter().enumerate() {
            match self.index.documents.id(key).filter(|_| self.is_current(key)) {
                Some(id) => indexed.push((id, at)),
                None => others.push(at),
            }
        }
        indexed.sort_unstable();
        let ids = Vec::from_iter(indexed.iter().map(|(id, _)| *id));
        for (score, (_, at)) in self.score_indexed(&mut scorer, [&ids, &self.stale()]).zip(indexed)
        {
            scores[at] = score;
        }
        for at in others {
            let source = self.load(keys[at]).expect("a match is an unexpired document");
            scores[at] = scorer.score(&mut self.matcher(keys[at], source));
        }
        scores
    }
}
