//! Holds the confirmed reads that would see an overdue key, until the log has expired that key.
//!
//! Only a log entry expires a key, so a full disk, a slow commit or a long script delays expiry.
//! A key is *overdue* for a read if its deadline passed at least [`GRACE_MS`] before the read
//! arrived. Other reads overtake a held one, unless they may belong to the same connection.

use std::collections::VecDeque;

use raftkv_raft::ReadId;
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

fn is_late(arrived_ms: u64, clock: &Clock) -> bool {
    arrived_ms + TIMEOUT_MS <= clock.monotonic_ms()
}

pub(super) enum Verdict {
    Run,
    Hold,
    /// The whole batch fails as not done.
    Refuse,
}

#[derive(Debug, Default)]
pub(super) struct OverdueReads {
    /// In the order in which they would have run.
    held: VecDeque<Queued>,
    /// Whether the client of a held read may have sent its next batch.
    has_placed: bool,
    /// The applied index at which all held reads were last checked.
    checked_at: Index,
    /// The applied index at which a read has last timed out.
    timed_out_at: Option<Index>,
}

impl OverdueReads {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Decides whether a read may run now. Once it has timed out, replaces its overdue commands
    /// by errors.
    #[inline]
    pub(super) fn check(&mut self, queued: &mut Queued, cx: &mut ReplicaContext<'_>) -> Verdict {
        let PendingRead::ReadOnly(reads) = &mut queued.read else { return Verdict::Run };
        if self.has_placed && queued.order.has_predecessor {
            return Verdict::Hold;
        }
        let (keyspace, time_ms) = (cx.applier.keyspace(), overdue_ms(cx.clock, queued.arrived_ms));
        if !keyspace.may_have_overdue(time_ms) {
            return Verdict::Run;
        }
        let (mut cost, cost_max) = (0, cx.limits.entries_on_loop());
        let verdict = if !keyspace.sees_overdue(reads, time_ms, &mut cost, cost_max) {
            Verdict::Run
        } else if !is_late(queued.arrived_ms, cx.clock) && self.timed_out_at != Some(cx.applied()) {
            Verdict::Hold
        } else {
            self.timed_out_at = Some(cx.applied());
            match keyspace.refuse_overdue(reads, time_ms, &mut cost, cost_max) {
                Some(refused) => {
                    *reads = refused;
                    Verdict::Run
                }
                None => Verdict::Refuse,
            }
        };
        cx.applier.charge_read(cost);
        verdict
    }

    pub(super) fn hold(&mut self, queued: Queued) {
        self.has_placed |= queued.order.is_placed;
        self.held.push_back(queued);
    }

    /// Returns the held reads if they need another check.
    pub(super) fn advance(&mut self, cx: &ReplicaContext<'_>) -> VecDeque<Queued> {
        let has_advanced = std::mem::replace(&mut self.checked_at, cx.applied()) != cx.applied();
        if has_advanced || self.held.front().is_some_and(|it| is_late(it.arrived_ms, cx.clock)) {
            return self.take_all();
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
