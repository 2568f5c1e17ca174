//! Key statistics: hits, misses, expired and evicted keys, without counting any of them twice.
//!
//! Hits and misses count on the node that builds a request's replies, when they are final. So a
//! follower's apply, a replay, an abandoned dry run and a deduplicated retry add none.

use raftkv_storage::keyspace::Lookups;
use raftkv_storage::types::{Index, Term};

use super::entry::Applied;

/// The key statistics of one or more iterations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// The hits and misses of the requests that this node has executed.
    pub lookups: Lookups,
    /// The expired keys that this replica has removed, except while replaying its log.
    pub expired: u64,
    /// Expired keys that this replica has removed as the leader, in entries of its own term. Over
    /// all nodes, a key counts at most once.
    pub expired_as_leader: u64,
    /// As `expired`, for hash fields.
    pub expired_fields: u64,
    /// As `expired_as_leader`, for hash fields.
    pub expired_fields_as_leader: u64,
    /// As `expired`, for evicted keys.
    pub evicted: u64,
    /// As `expired_as_leader`, for evicted keys.
    pub evicted_as_leader: u64,
}

#[derive(Debug)]
pub(super) struct KeyCounter {
    counts: KeyCounts,
    /// The last index of the log at start-up.
    recovered: Index,
}

impl KeyCounter {
    pub(super) fn new(recovered: Index) -> Self {
        Self { counts: KeyCounts::default(), recovered }
    }

    pub(super) fn add_lookups(&mut self, lookups: Lookups) {
        self.counts.lookups += lookups;
    }

    pub(super) fn add_entry(&mut self, applied: &Applied, leader_term: Option<Term>) {
        // The effects of a script were counted when it ran.
        if applied.write.as_ref().is_some_and(|write| write.script_replies.is_none()) {
            self.add_lookups(applied.lookups);
        }
        let is_leader = leader_term == Some(applied.entry.term);
        if is_leader {
            self.counts.expired_as_leader += applied.expired;
            self.counts.expired_fields_as_leader += applied.expired_fields;
            self.counts.evicted_as_leader += applied.evicted;
        }
        if is_leader || applied.entry.index > self.recovered {
            self.counts.expired += applied.expired;
            self.counts.expired_fields += applied.expired_fields;
            self.counts.evicted += applied.evicted;
        }
    }

    pub(super) fn take(&mut self) -> KeyCounts {
        std::mem::take(&mut self.counts)
    }
}
