//! Listings: confirmed reads that wait for the ordered index, and the steps that build it.
//!
//! A node builds a database's index when a listing first needs it, one step per event-loop
//! iteration. It drops all indexes once no listing has run for an hour.

use std::collections::{BTreeSet, VecDeque};

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::command::Reads;

use crate::state_machine::context::ReplicaContext;
use crate::state_machine::outbox::RequestId;

/// A listing that has waited this long for the index scans all keys instead.
const WAIT_MS: u64 = 3_000;
const IDLE_MS: u64 = 3_600_000;
/// Indexing a key costs about as much as visiting this many collection elements.
const ELEMENTS_PER_KEY: usize = 16;

#[derive(Debug)]
struct PendingListing {
    request: RequestId,
    reads: Reads,
    db: DbIndex,
    since_ms: u64,
}

/// The waiting listings, and the indexes under construction.
#[derive(Debug, Default)]
pub(super) struct Listings {
    waiting: VecDeque<PendingListing>,
    building: BTreeSet<DbIndex>,
    /// The monotonic time of the last listing, while there may be an index.
    used_ms: Option<u64>,
}

impl Listings {
    /// Holds confirmed reads until the index of `db` is complete. They stay linearizable.
    pub(super) fn hold(&mut self, request: RequestId, reads: Reads, db: DbIndex, now_ms: u64) {
        self.waiting.push_back(PendingListing { request, reads, db, since_ms: now_ms });
        self.building.insert(db);
        self.used_ms = Some(now_ms);
    }

    pub(super) fn is_used(&self) -> bool {
        self.used_ms.is_some()
    }

    /// Runs one build step, and returns the reads that are to run now.
    pub(super) fn advance(&mut self, cx: &mut ReplicaContext<'_>) -> Vec<(RequestId, Reads)> {
        let Some(used_ms) = self.used_ms else { return Vec::new() };
        let now_ms = cx.clock.monotonic_ms();
        // A worker's copy is about to replace the keyspace, which would undo any change to it.
        let can_change = !cx.applier.is_offloaded();
        let keyspace = cx.applier.keyspace_mut();
        let step = cx.limits.entries_on_loop() / ELEMENTS_PER_KEY / self.building.len().max(1);
        let keys = if can_change { step.max(1) } else { 0 };
        self.building.retain(|db| !keyspace.build_ordered_index(*db, keys));
        if can_change && !self.building.is_empty() {
            cx.outbox.request_iteration();
        } else if can_change && now_ms.saturating_sub(used_ms) > IDLE_MS {
            keyspace.drop_ordered_indexes();
            (self.used_ms, cx.applier.fork) = (None, None);
        }
        let must_wait = |listing: &PendingListing| {
            self.building.contains(&listing.db) && now_ms.saturating_sub(listing.since_ms) < WAIT_MS
        };
        let (waiting, ready) = std::mem::take(&mut self.waiting).into_iter().partition(must_wait);
        self.waiting = waiting;
        ready.into_iter().map(|listing| (listing.request, listing.reads)).collect()
    }
}
