//! Holds the confirmed reads that would see an overdue key, until the log has expired that key.
//!
//! Only a log entry expires a key, so a full disk, a slow commit or a long script delays expiry.
//! A key is *overdue* for a read if its deadline passed at least [`GRACE_MS`] before the read
//! arrived. Other reads overtake a held one, unless they may belong to the same connection.

use std::collections::VecDeque;

use raftkv_raft::ReadId;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::Index;

use super::{PendingRead, Queued};
use crate::state_machine::clock::Clock;
use crate::state_machine::context::ReplicaContext;

/// A healthy cluster commits an expiry within this time, so that its reads never wait.
const GRACE_MS: u64 = 50;
/// A read is refused once it has waited this long. Until the log advances, later reads are then
/// refused at once: each would otherwise stall its connection for just as long.
const TIMEOUT_MS: u64 = 5_000;

/// Returns the latest deadline that is overdue for a read with this monotonic time of arrival.
pub(crate) fn overdue_ms(clock: &Clock, arrived_ms: u64) -> u64 {
    clock.now_ms().saturating_sub(clock.monotonic_ms().saturating_sub(arrived_ms) + GRACE_MS)
}

#[derive(Debug, Default)]
pub(super) struct OverdueReads {
    /// In the order in which they would have run.
    held: VecDeque<Queued>,
    /// Whether the client of a held read may have sent its next batch.
    has_placed: bool,
    /// The applied index at which all held reads were last checked.
    checked_at: Index,
    /// Whether a read has timed out at that index.
    has_timed_out: bool,
}

impl OverdueReads {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    #[inline]
    pub(super) fn must_hold(&self, queued: &Queued, cx: &ReplicaContext<'_>) -> bool {
        let PendingRead::ReadOnly(reads) = &queued.read else { return false };
        let time_ms = overdue_ms(cx.clock, queued.arrived_ms);
        (self.has_placed && queued.order.has_predecessor)
            || cx.applier.keyspace().sees_overdue(reads, time_ms, cx.limits.entries_on_loop())
    }

    pub(super) fn hold(&mut self, queued: Queued) {
        self.has_placed |= queued.order.is_placed;
        self.held.push_back(queued);
    }

    /// Refuses the reads that have timed out. Returns the others if they need another check.
    pub(super) fn advance(&mut self, cx: &mut ReplicaContext<'_>) -> VecDeque<Queued> {
        if self.checked_at != cx.applied() {
            (self.checked_at, self.has_timed_out) = (cx.applied(), false);
            return self.take_all();
        }
        let now_ms = cx.clock.monotonic_ms();
        while let Some(late) =
            self.held.pop_front_if(|it| self.has_timed_out || it.arrived_ms + TIMEOUT_MS <= now_ms)
        {
            self.has_timed_out = true;
            cx.outbox.respond(late.request, Err(Error::Unavailable(Unavailable::Busy)));
            if late.order.is_placed {
                // Reads of other connections may have waited only for this one.
                return self.take_all();
            }
        }
        VecDeque::new()
    }

    /// Takes the reads up to `last` whose clients may have sent a later write.
    pub(super) fn take_fenced(&mut self, last: ReadId) -> VecDeque<Queued> {
        if !self.has_placed {
            return VecDeque::new();
        }
        let is_fenced = |queued: &Queued| queued.order.is_placed && queued.id <= last;
        let (fenced, others): (_, VecDeque<_>) = self.take_all().into_iter().partition(is_fenced);
        others.into_iter().for_each(|queued| self.hold(queued));
        fenced
    }

    pub(super) fn take_all(&mut self) -> VecDeque<Queued> {
        self.has_placed = false;
        std::mem::take(&mut self.held)
    }
}
