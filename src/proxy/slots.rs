//! Allocation of a proxy's slots in the deduplication table: one for each client connection.

use std::ops::RangeInclusive;

use raftkv_storage::keyspace::dedup::DedupId;
use serde::{Deserialize, Serialize};

/// Freed slots are reused first, which keeps the table as small as the peak number of connections.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Slots {
    session: u64,
    /// The last ID of each freed slot. Its next connection must continue above it.
    freed: Vec<DedupId>,
    unused: RangeInclusive<u16>,
}

impl Slots {
    /// `session` must be random, secret, and new for each start of the proxy. A reload keeps it.
    #[must_use]
    pub fn new(session: u64) -> Self {
        Self { session, freed: Vec::new(), unused: 0..=u16::MAX }
    }

    /// Returns the ID that precedes a new connection's first one, or `None` if no slot is free.
    pub fn acquire(&mut self) -> Option<DedupId> {
        let first = |slot| DedupId { session: self.session, slot, sequence: 0, attempt: 0 };
        self.freed.pop().or_else(|| self.unused.next().map(first))
    }

    /// Takes back the [last ID](crate::Conversation::last_id) of a closed connection.
    pub fn release(&mut self, id: DedupId) {
        self.freed.push(id);
    }
}
