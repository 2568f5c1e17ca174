//! Checks the events of all watchers against each other, the writes and the listings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

use raftkv_test_support::linearizability::Op;
use serde_json::Value as Json;

use super::listing::Page;
use super::writes::{Effect, Writes};

/// An event ID: a revision, and the number of a change in it or, for the last, [`Self::WHOLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(u64, u64);

impl Position {
    const WHOLE: u64 = u64::MAX;

    /// Returns the position after all changes of a revision.
    pub(super) fn after(revision: u64) -> Self {
        Self(revision, Self::WHOLE)
    }

    pub(super) fn parse(id: &str) -> Option<Self> {
        match id.split_once('.') {
            Some((revision, change)) => Some(Self(revision.parse().ok()?, change.parse().ok()?)),
            None => id.parse().ok().map(Self::after),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self(revision, Self::WHOLE) => write!(f, "{revision}"),
            Self(revision, change) => write!(f, "{revision}.{change}"),
        }
    }
}

/// The events that one watcher received after `start` and up to `end`, over any number of streams.
#[derive(Debug)]
pub(super) struct Segment {
    prefix: String,
    pub(super) start: Position,
    pub(super) end: Position,
    pub(super) events: Vec<(Position, Json)>,
}

impl Segment {
    pub(super) fn new(prefix: &str, after: u64) -> Self {
        let start = Position::after(after);
        Self { prefix: prefix.to_owned(), start, end: start, events: Vec::new() }
    }

    pub(super) fn advance(&mut self, position: Position) -> Result<(), String> {
        if position < self.end {
            return Err(format!("the event ID went back from {} to {position}", self.end));
        }
        self.end = position;
        Ok(())
    }

    pub(super) fn push(&mut self, position: Position, event: Json) -> Result<(), String> {
        if position <= self.end {
            return Err(format!("duplicate or late event {position} after {}: {event}", self.end));
        }
        if event["revision"] != position.0 || event["version"] != position.0 {
            return Err(format!("event {position} has another revision: {event}"));
        }
        self.end = position;
        self.events.push((position, event));
        Ok(())
    }
}

/// The changes of a round, on which all watchers agree.
pub(super) struct Changes<'a> {
    by_key: BTreeMap<&'a str, BTreeMap<Position, &'a Json>>,
    start: Position,
    /// The ranges that no watcher of the whole round covers, each as its exclusive start and its
    /// inclusive end.
    gaps: Vec<(Position, Position)>,
}

impl<'a> Changes<'a> {
    /// Checks that each segment has every event that any watcher received in its range.
    pub(super) fn merge(segments: &'a [Segment], prefix: &str, start: u64) -> Result<Self, String> {
        let events = segments.iter().flat_map(|segment| &segment.events);
        let all: BTreeMap<Position, &Json> = events.map(|(at, event)| (*at, event)).collect();
        for segment in segments {
            let range = (Bound::Excluded(segment.start), Bound::Included(segment.end));
            let mut received = segment.events.iter().map(|(at, event)| (at, event));
            for (at, event) in all.range(range) {
                if text(event, "key").starts_with(&segment.prefix)
                    && received.next() != Some((at, *event))
                {
                    return Err(format!("a watcher missed event {at}, or got another: {event}"));
                }
            }
            if let Some((at, event)) = received.next() {
                return Err(format!("event {at} is outside of {}: {event}", segment.prefix));
            }
        }
        let mut by_key = BTreeMap::<_, BTreeMap<_, _>>::new();
        // The script for APPEND sets this value, and overwrites it within the same entry.
        for (at, event) in all.into_iter().filter(|(_, event)| event["value"] != "never visible") {
            by_key.entry(text(event, "key")).or_default().insert(at, event);
        }
        let start = Position::after(start);
        let whole = segments.iter().filter(|segment| segment.prefix == prefix);
        let ranges: BTreeSet<_> = whole.map(|segment| (segment.start, segment.end)).collect();
        let (mut covered, mut gaps) = (start, Vec::new());
        for (from, to) in ranges {
            gaps.extend((from > covered).then_some((covered, from)));
            covered = covered.max(to);
        }
        Ok(Self { by_key, start, gaps })
    }

    pub(super) fn count(&self) -> usize {
        self.by_key.values().map(BTreeMap::len).sum()
    }

    /// Checks that each event stems from one write that may have committed, and that each
    /// acknowledged write has its event. Returns the number of acknowledged writes that were found.
    pub(super) fn check_writes(&self, writes: &Writes) -> Result<usize, String> {
        let mut seen = BTreeSet::new();
        let mut untagged = BTreeMap::<&str, usize>::new();
        for (key, at, event) in self.events().filter(|(.., event)| event["event"] != "expire") {
            if event["event"] == "delete" || is_counter(key) {
                *untagged.entry(key).or_default() += 1;
                continue;
            }
            let Some((id, write)) = writes.last_of(key, text(event, "value")) else {
                return Err(format!("no client wrote event {at}: {event}"));
            };
            let is_possible = match write.effect {
                Effect::Applied(version) => version.is_none_or(|version| version == at.0),
                Effect::Refused => false,
                Effect::Unknown => true,
            };
            if !is_possible || !seen.insert(id) {
                let effect = write.effect;
                return Err(format!(
                    "event {at} repeats or contradicts a write ({effect:?}): {event}"
                ));
            }
        }
        for key in untagged.keys().copied().chain(writes.untagged.keys().map(String::as_str)) {
            let count = untagged.get(key).copied().unwrap_or(0);
            let range = writes.untagged.get(key).cloned().unwrap_or(0..=0);
            if count > *range.end() || count < *range.start() && self.gaps.is_empty() {
                return Err(format!("{key} has {count} deletions or increments, not {range:?}"));
            }
        }
        for (id, version) in writes.acknowledged().filter(|(id, _)| !seen.contains(id)) {
            let may_be_in_gap = match version {
                Some(version) => {
                    self.has_gap(Position::after(version - 1), Position::after(version))
                }
                None => !self.gaps.is_empty(),
            };
            if !may_be_in_gap {
                return Err(format!("the acknowledged write {id:?} has no event"));
            }
        }
        Ok(writes.acknowledged().filter(|(id, _)| seen.contains(id)).count())
    }

    /// Checks that each event follows from the previous event of its key.
    pub(super) fn check_sequences(&self, writes: &Writes) -> Result<(), String> {
        for (key, at, event) in self.events() {
            let Some(before) = self.state_before(key, at) else { continue };
            let (old, new) = (before.map_or("", |put| text(put, "value")), text(event, "value"));
            let follows = match text(event, "event") {
                "delete" => before.is_some(),
                "expire" => writes.has_ttl(key, old),
                "put" if is_counter(key) => new.parse() == Ok(old.parse().unwrap_or(0) + 1),
                "put" => match writes.last_of(key, new).map(|(_, write)| &write.op) {
                    Some(Op::Append(end)) => new.as_bytes() == [old.as_bytes(), end].concat(),
                    Some(Op::Set { value, .. }) => new.as_bytes() == value,
                    _ => false,
                },
                _ => false,
            };
            if !follows {
                let before = before.unwrap_or(&Json::Null);
                return Err(format!("event {at} cannot follow {before}: {event}"));
            }
        }
        Ok(())
    }

    /// Checks that the events up to the revision of a page result in exactly its items.
    pub(super) fn check_page(&self, page: &Page, writes: &Writes) -> Result<(), String> {
        let keys = self.by_key.keys().copied().chain(page.items.keys().map(String::as_str));
        for key in keys.filter(|key| page.covers(key)) {
            let Some(put) = self.state_before(key, Position(page.revision + 1, 0)) else {
                continue;
            };
            let item = page.items.get(key);
            let matches = match (put, item) {
                (Some(put), Some(item)) => ["value", "version"].iter().all(|f| put[f] == item[f]),
                // A listing hides an expired key before the entry that removes it.
                (Some(put), None) => writes.has_ttl(key, text(put, "value")),
                (None, item) => item.is_none(),
            };
            if !matches {
                let [item, put] = [item, put].map(|json| json.unwrap_or(&Json::Null));
                let revision = page.revision;
                return Err(format!(
                    "{key} at {revision} is listed as {item}, but watched as {put}"
                ));
            }
        }
        Ok(())
    }

    fn events(&self) -> impl Iterator<Item = (&'a str, Position, &'a Json)> {
        let keys = self.by_key.iter();
        keys.flat_map(|(key, events)| events.iter().map(|(at, event)| (*key, *at, *event)))
    }

    /// Returns the put that holds before a position, if the key exists. `None` means unknown.
    fn state_before(&self, key: &str, position: Position) -> Option<Option<&'a Json>> {
        let last = self.by_key.get(key).and_then(|events| events.range(..position).next_back());
        let since = last.map_or(self.start, |(at, _)| *at);
        let put = last.map(|(_, event)| *event).filter(|event| event["event"] == "put");
        (!self.has_gap(since, position)).then_some(put)
    }

    fn has_gap(&self, after: Position, until: Position) -> bool {
        self.gaps.iter().any(|(from, to)| *from < until && after < *to)
    }
}

fn text<'a>(event: &'a Json, field: &str) -> &'a str {
    event[field].as_str().unwrap_or_default()
}

fn is_counter(key: &str) -> bool {
    key.contains("counter")
}
