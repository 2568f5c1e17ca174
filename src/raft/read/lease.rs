//! Leader leases (thesis §6.4.1): reads without a ReadIndex round, enabled by
//! [`Options::lease_reads`](crate::Options).
//!
//! 1. Every heartbeat gets its own round number, and the leader records when it was sent.
//! 2. A follower's response carries a *lease grant* (`pledge_us`): for that long, by its own clock,
//!    it neither votes nor campaigns, except in a leadership transfer.
//! 3. The leader counts the grant from the time it *sent* the heartbeat, which is before the
//!    follower started counting, and subtracts a margin for clock drift ([`DRIFT`]).
//! 4. While a quorum's grants last, no other server can be elected. The leader then serves reads
//!    locally, provided that it has committed an entry of its own term.
//!
//! ```text
//!   leader    ──┬─ sent ───────────────── lease ends ┊
//!               │  ├────────── 0.9 grant ───────────┤┊
//!   follower    └──────────► responds ───────────────┊─────── may vote
//!                            ├───────────── grant ───┊──────┤
//! ```
//!
//! Safety needs clocks that run at similar rates, not synchronized ones: timestamps of different
//! servers are never compared. A follower counts ticks, and late ticks only lengthen its grant. The
//! leader reads its clock before the events of a turn, so that send times are never too late, and
//! again before answering the reads, because the process may have been paused in between.
//!
//! A lease ends early on a loss of leadership or on a leadership transfer, whose target is elected
//! despite all grants. Once [`Message::TimeoutNow`](crate::Message) is sent, there is no lease for
//! the rest of the term: that message and the resulting vote requests may arrive at any time.
//!
//! Grants survive a crash. The longest duration is stored before the first grant
//! ([`Recovered::pledged_us`](crate::Recovered)), and a restarted server waits it out.
//!
//! Servers may be configured differently. A follower with leases disabled grants none, and a leader
//! without enough grants uses ReadIndex. Each grant states its duration, so election timeouts may
//! differ too.

use std::collections::VecDeque;

use raftkv_types::small_map::SmallMap;

use super::IN_FLIGHT_MAX;
use crate::membership::quorum::quorum_reached;
use crate::message::Round;
use crate::options::Options;
use crate::{NodeId, Raft, RoleState};

/// The tolerated clock drift: the clock rates of two servers may differ by `1 / DRIFT`.
const DRIFT: u64 = 10;
/// Extra ticks for which a grant is honoured: the first tick may already be due, and a late tick
/// shortens the interval to the next.
const MARGIN_TICKS: u32 = 2;
/// The number of rounds whose send time is kept. A grant for an older round is ignored.
const ROUNDS_MAX: usize = 2 * IN_FLIGHT_MAX;
/// The cap on a received grant. No election timeout is longer.
const GRANT_US_MAX: u64 = 60_000_000;

/// The lease grants that a leader holds.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Lease {
    /// When the latest rounds were sent.
    sent: VecDeque<(Round, u64)>,
    /// When each follower's grant expires, in microseconds on the leader's clock.
    until: SmallMap<NodeId, u64>,
    /// Whether TimeoutNow was sent, which voids all grants of this term.
    pub(crate) is_revoked: bool,
}

impl Options {
    /// Returns the duration of this server's lease grants, in microseconds; zero if it gives none.
    #[must_use]
    pub fn lease_grant_us(&self) -> u64 {
        let ticks = self.election_ticks.start.saturating_sub(MARGIN_TICKS);
        if self.lease_reads { u64::from(ticks) * self.tick_us } else { 0 }
    }

    /// Returns for how many ticks a grant must be honoured.
    fn grant_ticks(&self, grant_us: u64) -> u32 {
        if grant_us == 0 {
            return 0;
        }
        let ticks = u32::try_from(grant_us.div_ceil(self.tick_us)).unwrap_or(u32::MAX);
        ticks.saturating_add(MARGIN_TICKS)
    }
}

impl Raft {
    /// Sets the current time, in microseconds since an origin that is fixed while this server runs.
    /// Call it before a turn's events, and again before checking [`Raft::has_lease`] for its
    /// reads. The clock must be monotonic, and keep running while the machine is suspended. Without
    /// this call, the server never has a lease.
    pub fn set_now(&mut self, now_us: u64) {
        self.now_us = self.now_us.max(Some(now_us));
    }

    /// Honours a grant from before the restart. If its duration is unknown, assumes the longest
    /// that the current options allow.
    pub(crate) fn restore_lease_grant(&mut self, granted_us: u64) {
        if self.other_voters().is_empty() {
            return; // A single voter grants no leases.
        }
        self.lease_grant_ticks = match granted_us {
            u64::MAX => self.options.election_ticks.start,
            known => self.options.grant_ticks(known),
        };
    }

    /// Grants a lease to the leader, and returns its duration in microseconds.
    pub(crate) fn grant_lease(&mut self) -> u64 {
        let grant_us = self.options.lease_grant_us();
        self.lease_grant_ticks = self.lease_grant_ticks.max(self.options.grant_ticks(grant_us));
        grant_us
    }

    /// Returns whether a lease that this server has granted is still running.
    pub(crate) fn has_granted_lease(&self) -> bool {
        self.lease_grant_ticks > 0
    }

    /// Returns the round for the next heartbeat. With lease reads, each heartbeat gets a new round,
    /// whose send time is recorded.
    pub(crate) fn round_of_heartbeat(&mut self) -> Round {
        let RoleState::Leader(leader) = &mut self.role else { return 0 };
        if self.options.lease_reads {
            let sent = &mut leader.lease.sent;
            if sent.back().is_some_and(|(last, _)| *last == leader.reads.round) {
                leader.reads.round += 1;
            }
            // An unknown send time counts as the earliest, so that the round is not used again.
            sent.push_back((leader.reads.round, self.now_us.unwrap_or(0)));
            if sent.len() > ROUNDS_MAX {
                sent.pop_front();
            }
        }
        leader.reads.round
    }

    /// Returns the round for an extra heartbeat to one follower. It repeats the last round, whose
    /// earlier send time only shortens the grant.
    pub(crate) fn round_to_repeat(&mut self) -> Round {
        let RoleState::Leader(leader) = &self.role else { return 0 };
        let last = leader.lease.sent.back().map(|(round, _)| *round);
        last.unwrap_or_else(|| self.round_of_heartbeat())
    }

    /// Records the lease grant in a heartbeat response.
    pub(crate) fn handle_lease_grant(&mut self, from: NodeId, round: Round, grant_us: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let lease = &mut leader.lease;
        let grant_us = grant_us.min(GRANT_US_MAX);
        // Count from the send time: the follower started at some unknown later time.
        let sent = lease.sent.iter().rfind(|(sent, _)| *sent == round);
        if let Some((_, sent)) = sent.filter(|_| grant_us > 0) {
            let until = sent.saturating_add(grant_us - grant_us.div_ceil(DRIFT));
            let known = lease.until.get_or_insert_with(from, || 0);
            *known = until.max(*known);
        }
    }

    /// Returns whether this server holds a leader lease at the time of the last [`Raft::set_now`].
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.now_us.is_some_and(|now| self.lease_ends_us().is_some_and(|end| now < end))
    }

    /// Returns when the lease expires; no other leader can be elected before then. `None` unless
    /// this server is a leader with lease reads enabled, has committed an entry of its term (§8),
    /// and has not given up its lease for a leadership transfer.
    #[must_use]
    pub fn lease_ends_us(&self) -> Option<u64> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let lease = &leader.lease;
        let is_over = lease.is_revoked || leader.transfer.is_some();
        if is_over || !self.options.lease_reads || !self.knows_commit() {
            return None;
        }
        Some(quorum_reached(self.configurations.in_force(), |id| match lease.until.get(&id) {
            // The leader votes for no other server while it leads.
            _ if id == self.id => u64::MAX,
            until => until.copied().unwrap_or(0),
        }))
    }

    /// Moves all of the leader's pending reads to `Ready::leased`, if it holds a lease.
    pub(crate) fn release_on_lease(&mut self) {
        if !self.options.lease_reads || !self.has_lease() {
            return;
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        self.effects.leased.extend(leader.reads.waiting.drain(..).map(|(_, id)| id));
        self.effects.leased.append(&mut leader.reads.queued);
    }
}
