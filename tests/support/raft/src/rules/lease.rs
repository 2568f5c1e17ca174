//! The causal rules of leader leases (thesis §6.4.1).
//!
//! A follower keeps each grant for its whole duration by its own ticks, also across a restart or a
//! lost disk. A leader relies on a grant for at most nine tenths of its duration, counted from when
//! it first sent the heartbeat. Together these are safe for clock rates that differ by a tenth.

use raftkv_raft::{Message, Role, Round};
use raftkv_types::NodeId;
use raftkv_types::small_map::SmallMap;

use super::{Checked, Turn, is_quorum, require};

/// How many ticks a caller of `Raft::tick` may deliver early.
const EARLY_TICKS: u64 = 2;

/// The grants that one server has given and received.
#[derive(Clone, Default, Hash)]
pub(super) struct Leases {
    /// The ticks until all grants that it has given have certainly expired.
    bound_ticks: u64,
    /// As a leader: when it first sent each round, and until when it may rely on each follower.
    sent_us: SmallMap<Round, u64>,
    until_us: SmallMap<NodeId, u64>,
    has_sent_timeout_now: bool,
}

impl Leases {
    pub(super) fn tick(&mut self) {
        self.bound_ticks = self.bound_ticks.saturating_sub(1);
    }

    pub(super) fn receive_grant(&mut self, from: NodeId, round: Round, grant_us: u64) {
        if let Some(sent_us) = self.sent_us.get(&round) {
            let until_us = self.until_us.get_or_insert_with(from, || 0);
            *until_us = (sent_us + grant_us * 9 / 10).max(*until_us);
        }
    }

    /// Checks a turn. `is_transfer` means that its message belongs to a leadership transfer.
    pub(super) fn check(&mut self, turn: &Turn<'_>, is_transfer: bool) -> Checked {
        let raft = turn.raft;
        if !raft.options().lease_reads {
            require!(turn.ready.leased.is_empty(), "Lease Rule", "uses leases, which are off");
            return Ok(());
        }
        if turn.new_vote().is_some() {
            let is_free = std::mem::take(&mut self.bound_ticks) == 0 || is_transfer;
            require!(is_free, "Lease Rule", "votes before its lease grant has expired");
        }
        for (envelope, _) in turn.sent() {
            match envelope.message {
                Message::Heartbeat { round, .. } => {
                    self.sent_us.get_or_insert_with(round, || turn.now_us);
                }
                Message::HeartbeatResponse { pledge_us: grant_us @ 1.., .. } => {
                    let ticks = grant_us.div_ceil(raft.options().tick_us) + EARLY_TICKS;
                    self.bound_ticks = self.bound_ticks.max(ticks);
                }
                Message::TimeoutNow => self.has_sent_timeout_now = true,
                Message::RequestVote { transfer: true, .. } => {
                    require!(is_transfer, "Lease Rule", "claims a transfer without TimeoutNow");
                }
                _ => {}
            }
        }
        if raft.role() != Role::Leader {
            *self = Self { bound_ticks: self.bound_ticks, ..Self::default() };
        }
        if raft.has_lease() || !turn.ready.leased.is_empty() {
            self.check_lease(turn)?;
        }
        Ok(())
    }

    fn check_lease(&self, turn: &Turn<'_>) -> Checked {
        let raft = turn.raft;
        require!(!self.has_sent_timeout_now, "Lease Rule", "keeps its lease after TimeoutNow");
        require!(turn.has_committed_in_term(), "Lease Rule", "has a lease before its first commit");
        let end_us = raft.lease_ends_us().unwrap_or(0).max(turn.now_us + 1);
        let has_granted = |id| id == raft.id() || self.until_us.get(&id) >= Some(&end_us);
        let is_granted = is_quorum(raft.configuration(), has_granted);
        require!(is_granted, "Lease Rule", "has a lease that outlasts the grants of a quorum");
        Ok(())
    }
}
