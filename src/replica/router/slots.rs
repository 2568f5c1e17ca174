//! Allocation of this node's slots in the deduplication table.
//!
//! Blocking commands hold a slot indefinitely, so they have their own pool. Freed slots are reused
//! first, which keeps the table as small as the peak number of concurrent requests.

use std::ops::{Range, RangeInclusive};

use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::Index;

const FIRST_BLOCKING_SLOT: u16 = 1 << 15;

#[derive(Debug)]
struct Pool {
    freed: Vec<u16>,
    unused: RangeInclusive<u16>,
}

#[derive(Debug)]
pub(super) struct Slots {
    first_session: u64,
    session: u64,
    sequence: u64,
    writes: Pool,
    blocking: Pool,
}

impl Slots {
    pub(super) fn new(session: u64, entries_max: usize) -> Self {
        let last = entries_max.clamp(1, FIRST_BLOCKING_SLOT.into()) as u16 - 1;
        let pool = |first| Pool { freed: Vec::new(), unused: first..=first + last };
        Self {
            first_session: session,
            session,
            sequence: 0,
            writes: pool(0),
            blocking: pool(FIRST_BLOCKING_SLOT),
        }
    }

    /// Returns the ID of a new request, or `None` if its pool is exhausted.
    pub(super) fn acquire(&mut self, is_blocking: bool, committed: Index) -> Option<DedupId> {
        let pool = self.pool(is_blocking);
        let slot = pool.freed.pop().or_else(|| pool.unused.next())?;
        let id = DedupId { slot, ..self.latest().next_at(committed) };
        (self.session, self.sequence) = (id.session, id.sequence);
        Some(id)
    }

    /// Returns an ID with the session and the sequence number of the latest request.
    pub(super) fn latest(&self) -> DedupId {
        DedupId { session: self.session, slot: 0, sequence: self.sequence, attempt: 0 }
    }

    /// Returns the sessions that this process used before the current one.
    pub(super) fn retired(&self) -> Range<u64> {
        self.first_session..self.session
    }

    pub(super) fn release(&mut self, id: DedupId) {
        if !id.is_of_proxy() {
            self.pool(id.slot >= FIRST_BLOCKING_SLOT).freed.push(id.slot);
        }
    }

    fn pool(&mut self, is_blocking: bool) -> &mut Pool {
        if is_blocking { &mut self.blocking } else { &mut self.writes }
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::types::INDEX_LIMIT;

    use super::*;
    use crate::state_machine::AttemptFence;

    #[test]
    fn waiting_attempt_of_an_earlier_session_is_refused_in_a_new_term() {
        let (mut slots, mut fence) = (Slots::new(1, 3), AttemptFence::default());
        let waiting = slots.acquire(false, 5);
        slots.sequence = DedupId::sequences_at(5).end;
        slots.acquire(false, 5);
        fence.rebuild(2, slots.retired(), [slots.latest()].into_iter());
        assert!(!fence.admit(waiting, 2));
        assert!(fence.admit(slots.acquire(false, 5), 2));
    }

    #[test]
    fn sequence_number_never_names_an_uncommitted_index() {
        let (mut slots, mut last) = (Slots::new(1, 1), (0, 0));
        for index in [5, (8 << 43) - 1] {
            for _ in 0..=DedupId::sequences_at(0).end {
                let id = slots.acquire(false, index).unwrap();
                assert!(id.preceding_index() == index && (id.session, id.sequence) > last);
                last = (id.session, id.sequence);
                slots.release(id);
            }
        }
    }

    #[test]
    fn high_index_of_a_restored_log_is_exact() {
        let mut slots = Slots::new(1_000, 10);
        let mut last = slots.acquire(false, (1 << 43) - 1).unwrap();
        assert_eq!((last.session, last.sequence), (1_000, ((1 << 43) - 1) << 20));
        for index in [1 << 43, (7 << 43) - 1, 7 << 43, (7 << 43) + 1, INDEX_LIMIT - 1] {
            let id = slots.acquire(false, index).unwrap();
            assert_eq!(id.preceding_index(), index);
            let has_wrapped = index >> 43 != last.preceding_index() >> 43;
            assert_eq!(slots.retired().contains(&last.session), has_wrapped);
            assert!(has_wrapped || id.sequence > last.sequence);
            last = id;
        }
    }
}
