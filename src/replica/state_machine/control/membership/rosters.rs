//! The rosters in the log, by index.
//!
//! Like a configuration, a roster takes effect when it is appended. A restarted node needs its
//! peers' addresses to learn what is committed, so it cannot wait until the entry is applied.

use std::sync::Arc;

use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::admin::decode_roster;
use raftkv_storage::members::Roster;
use raftkv_storage::types::{Entry, Index, Payload};
use raftkv_types::small_map::SmallMap;

/// The last committed roster and all later ones. Never empty.
#[derive(Debug)]
pub(super) struct Rosters(SmallMap<Index, Arc<Roster>>);

impl Rosters {
    pub(super) fn new(keyspace: &Keyspace) -> Self {
        Self(SmallMap::from_iter([(0, Arc::clone(&keyspace.cluster().roster))]))
    }

    /// Takes consecutive entries that replace the log from their first index on.
    pub(super) fn splice<'a>(&mut self, entries: impl Iterator<Item = &'a Entry>) {
        let mut entries = entries.peekable();
        if let Some(first) = entries.peek().filter(|first| first.id.index <= self.last_index()) {
            self.0.retain(|at, _| *at < first.id.index);
        }
        for entry in entries {
            if let Payload::Command(payload) = &entry.payload
                && let Some(roster) = decode_roster(payload)
            {
                self.append(entry.id.index, roster);
            }
        }
    }

    pub(super) fn append(&mut self, index: Index, roster: Roster) {
        self.0.insert(index, Arc::new(roster));
    }

    /// Forgets the rosters that a committed one has replaced.
    pub(super) fn compact(&mut self, commit: Index) {
        let committed = self.0.keys().copied().rfind(|at| *at <= commit).unwrap_or(0);
        self.0.retain(|at, _| *at >= committed);
    }

    pub(super) fn in_force(&self) -> &Arc<Roster> {
        self.0.values().next_back().expect("a committed roster is never truncated")
    }

    pub(super) fn last_index(&self) -> Index {
        self.0.keys().next_back().copied().unwrap_or(0)
    }
}
