//! Lease check: confirms reads by a reading of the clock that follows their arrival.
//!
//! The process may be paused after an iteration has read the clock, while requests keep arriving
//! and another node is elected. So the clock is read again. If the lease holds then, no other
//! leader has committed a write that the reads must see. Otherwise they fall back to ReadIndex.

use raftkv_raft::{Raft, ReadId};

/// Lease read counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseReads {
    /// Reads served under a lease.
    pub answered: u64,
    /// Reads that fell back to ReadIndex because the lease expired before the check.
    pub too_late: u64,
}

/// Checks the lease on behalf of reads, and counts the results.
#[derive(Debug, Default)]
pub(super) struct LeaseCheck {
    counters: LeaseReads,
}

impl LeaseCheck {
    pub(super) fn counters(&self) -> LeaseReads {
        self.counters
    }

    /// Returns whether the lease holds at `now_us`. If not, queues the reads for ReadIndex.
    pub(super) fn confirm(&mut self, reads: &[ReadId], raft: &mut Raft, now_us: u64) -> bool {
        raft.set_now(now_us);
        if raft.has_lease() {
            self.counters.answered += reads.len() as u64;
            return true;
        }
        self.counters.too_late += reads.len() as u64;
        for read in reads {
            raft.read(*read).expect("leadership cannot change while lease reads are served");
        }
        false
    }
}
