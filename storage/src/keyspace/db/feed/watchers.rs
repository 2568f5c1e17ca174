//! The feed of one node: its history of events, and the position of each watcher in it.
//!
//! A watcher has no queue, so a slow one costs no memory. An *idle* watcher has read everything.
//! Its position follows the newest event until one matches, so other keys cannot make it fall
//! behind.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::chunk::Entry;
use super::event::{Event, Filter, Position};
use super::history::History;
use super::idle::{IdleWatchers, WatcherId};
use super::recorder::Recorder;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::types::Index;

/// The most entries that one read examines.
const READ_ENTRIES_MAX: usize = 1024;

/// The reason why a watcher cannot get its next event. It must read the keys again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gone {
    /// The history no longer reaches back to its position.
    Evicted,
    /// SWAPDB or a large flush replaced its database, at this revision.
    Reset(Index),
}

/// A watcher's state after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// It has seen all matching events up to here.
    pub position: Position,
    /// Whether that is the end of the feed. Otherwise it must read again without being woken.
    pub is_idle: bool,
}

#[derive(Debug)]
struct Watcher {
    filter: Filter,
    /// `None` while it is idle.
    position: Option<Position>,
}

/// The recent events, and their watchers.
#[derive(Debug)]
pub struct Feed {
    history: History,
    /// All entries up to this index are applied.
    revision: Index,
    watchers: BTreeMap<WatcherId, Watcher>,
    idle: IdleWatchers,
    last_id: u64,
}

impl Feed {
    /// Creates a feed that keeps events of about `capacity` bytes.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self {
            history: History::new(capacity, Position::end_of(0)),
            revision: 0,
            watchers: BTreeMap::new(),
            idle: IdleWatchers::default(),
            last_id: 0,
        }
    }

    /// Returns the index of the last applied entry.
    #[must_use]
    pub fn revision(&self) -> Index {
        self.revision
    }

    /// Returns the oldest position from which a watcher can start.
    #[must_use]
    pub fn oldest(&self) -> Position {
        self.history.floor()
    }

    /// Takes the recorded events, which are complete up to entry `revision`. Passes each idle
    /// watcher that now has something to read to `wake`.
    pub fn publish(
        &mut self,
        recorder: &mut Recorder,
        revision: Index,
        mut wake: impl FnMut(WatcherId),
    ) {
        let Self { watchers, idle, .. } = self;
        let has_watchers = !watchers.is_empty();
        let mut before = Position::end_of(self.revision);
        let mut resume = |id, position| {
            watchers.get_mut(&id).expect("an idle watcher is registered").position = Some(position);
            wake(id);
        };
        if recorder.events.floor() > before {
            DbIndex::all().flat_map(|db| idle.take_all(db)).for_each(|id| resume(id, before));
        }
        for (db, entry) in has_watchers.then(|| recorder.events.after(before)).into_iter().flatten()
        {
            match entry {
                Entry::Event(event) => idle.take_matching(db, event.key, |id| resume(id, before)),
                Entry::Reset(_) => idle.take_all(db).for_each(|id| resume(id, before)),
            }
            before = entry.position();
        }
        self.history.append(&mut recorder.events);
        self.revision = revision;
    }

    /// Adds a watcher that gets the events after a position, which must not exceed
    /// [`Feed::revision`]. It is not idle.
    pub fn add(&mut self, filter: Filter, after: Position) -> WatcherId {
        assert!(after.revision <= self.revision, "a watcher cannot start in the future");
        self.last_id += 1;
        self.watchers.insert(WatcherId(self.last_id), Watcher { filter, position: Some(after) });
        WatcherId(self.last_id)
    }

    /// Removes a watcher.
    pub fn remove(&mut self, id: WatcherId) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.idle.remove(id, &watcher.filter);
        }
    }

    /// Passes a watcher's next events to `visit`, until that breaks. The work is bounded.
    ///
    /// # Errors
    ///
    /// If the next event is not available. Events before it may have been visited.
    ///
    /// # Panics
    ///
    /// If the watcher was removed.
    pub fn read(
        &mut self,
        id: WatcherId,
        mut visit: impl FnMut(Event<'_>) -> ControlFlow<()>,
    ) -> Result<Progress, Gone> {
        let watcher = self.watchers.get_mut(&id).expect("the watcher is registered");
        let caught_up = Progress { position: Position::end_of(self.revision), is_idle: true };
        let Some(position) = &mut watcher.position else { return Ok(caught_up) };
        if *position < self.history.floor() {
            return Err(Gone::Evicted);
        }
        for (count, (db, entry)) in self.history.after(*position).enumerate() {
            let flow = match entry {
                _ if db != watcher.filter.db => ControlFlow::Continue(()),
                Entry::Reset(at) => return Err(Gone::Reset(at.revision)),
                Entry::Event(event) if watcher.filter.matches(event.key) => visit(event),
                Entry::Event(_) => ControlFlow::Continue(()),
            };
            *position = entry.position();
            if flow.is_break() || count == READ_ENTRIES_MAX {
                return Ok(Progress { position: *position, is_idle: false });
            }
        }
        watcher.position = None;
        self.idle.insert(id, &watcher.filter);
        Ok(caught_up)
    }
}
