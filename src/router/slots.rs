//! Allocation of this node's slots in the deduplication table.
//!
//! Blocking commands hold a slot indefinitely, so they have their own pool. Freed slots are reused
//! first, which keeps the table as small as the peak number of concurrent requests.

use std::ops::RangeInclusive;

use raftkv_storage::keyspace::dedup::DedupId;

const FIRST_BLOCKING_SLOT: u16 = 1 << 15;

#[derive(Debug)]
struct Pool {
    freed: Vec<u16>,
    unused: RangeInclusive<u16>,
}

/// The slots of one session.
#[derive(Debug)]
pub(super) struct Slots {
    session: u64,
    sequence: u64,
    writes: Pool,
    blocking: Pool,
}

impl Slots {
    pub(super) fn new(session: u64) -> Self {
        Self {
            session,
            sequence: 0,
            writes: Pool { freed: Vec::new(), unused: 0..=FIRST_BLOCKING_SLOT - 1 },
            blocking: Pool { freed: Vec::new(), unused: FIRST_BLOCKING_SLOT..=u16::MAX },
        }
    }

    /// Returns the ID of a new request, or `None` if its pool is exhausted.
    pub(super) fn acquire(&mut self, is_blocking: bool) -> Option<DedupId> {
        let pool = self.pool(is_blocking);
        let slot = pool.freed.pop().or_else(|| pool.unused.next())?;
        self.sequence += 1;
        Some(DedupId { session: self.session, slot, sequence: self.sequence, attempt: 0 })
    }

    pub(super) fn release(&mut self, id: DedupId) {
        self.pool(id.slot >= FIRST_BLOCKING_SLOT).freed.push(id.slot);
    }

    fn pool(&mut self, is_blocking: bool) -> &mut Pool {
        if is_blocking { &mut self.blocking } else { &mut self.writes }
    }
}
