//! Leadership transfer (thesis §3.10), and fast failover when the leader's stream closes.
//!
//! 1. [`Raft::transfer_leadership`] picks the most up-to-date voter. The leader stops accepting
//!    proposals, so that this target can catch up.
//! 2. Once the target has the whole log and all of it is committed, the leader sends
//!    [`Message::TimeoutNow`].
//! 3. The target starts an election without a pre-vote. Its requests carry the `transfer` flag,
//!    which overrides leader stickiness and lease grants.
//! 4. The old leader steps down on seeing the higher term. If that does not happen within an
//!    election timeout, or the target is unreachable, it accepts proposals again.
//!
//! Votes are granted and counted as usual, so at worst a transfer causes one needless election.

use crate::message::Message;
use crate::replication::progress::{Progress, ProgressState};
use crate::status::events::Cause;
use crate::{NodeId, Raft, RoleState};

/// Ticks until the first follower campaigns after the leader's stream closes: enough for all
/// followers to notice.
const FAST_ELECTION_TICKS: u32 = 2;
/// Ticks between the campaigns of successive followers: longer than an election takes.
const STAGGER_TICKS: u32 = 3;

/// A transfer under way.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Transfer {
    to: NodeId,
    elapsed: u32,
    is_timeout_now_sent: bool,
}

impl Raft {
    /// Begins a leadership transfer to the most up-to-date voter, and returns it; `None` if there
    /// is none or this server is not the leader. Proposals are refused while
    /// [`Raft::is_transferring`].
    pub fn transfer_leadership(&mut self) -> Option<NodeId> {
        self.transfer_leadership_among(|_| true)
    }

    /// As [`Raft::transfer_leadership`], but only to a voter that `is_eligible` accepts.
    pub fn transfer_leadership_among(
        &mut self,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let mut voters = self.other_voters();
        voters.retain(|voter| is_eligible(*voter));
        let RoleState::Leader(leader) = &mut self.role else { return None };
        if leader.transfer.is_none() {
            let options = &self.options;
            let live = leader.peers.iter();
            let live =
                live.filter(|(id, peer)| voters.contains(id) && peer.is_recently_active(options));
            // Prefer the Replicate state: a follower that has just crashed may still count as
            // active and have the highest match index.
            let rank =
                |peer: &Progress| (peer.state() == ProgressState::Replicate, peer.match_index);
            let (to, _) = live.max_by_key(|(_, peer)| rank(peer))?;
            leader.transfer = Some(Transfer { to: *to, elapsed: 0, is_timeout_now_sent: false });
            // The target may be outside the preferred quorum.
            leader.preferred.request_broadcast();
        }
        leader.transfer.map(|transfer| transfer.to)
    }

    /// Returns whether a leadership transfer is in progress.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.transfer.is_some())
    }

    /// Sends TimeoutNow once the target has the whole log and all of it is committed, so that the
    /// transfer leaves no proposal with an unknown outcome.
    pub(crate) fn advance_transfer(&mut self) {
        let last = self.log.last().index;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let is_equal = leader.peers.get(&transfer.to).is_some_and(|peer| peer.match_index == last);
        if is_equal && self.commit_index == last && !transfer.is_timeout_now_sent {
            transfer.is_timeout_now_sent = true;
            leader.lease.is_revoked = true;
            let to = transfer.to;
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Aborts a transfer that has not completed within the minimum election timeout.
    pub(crate) fn tick_transfer(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if let Some(transfer) = &mut leader.transfer {
            transfer.elapsed += 1;
            if transfer.elapsed >= self.options.election_ticks.start {
                leader.transfer = None;
            }
        }
    }

    /// Aborts the transfer if `id`, which has become unreachable, is its target.
    pub(crate) fn abort_transfer_to(&mut self, id: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.transfer = leader.transfer.filter(|transfer| transfer.to != id);
        }
    }

    /// Handles TimeoutNow: starts an election at once, without a pre-vote.
    pub(crate) fn handle_timeout_now(&mut self, from: NodeId) {
        if self.follow(from) && self.may_lead() {
            self.events.cause = Cause::Transfer(from);
            self.become_candidate(true);
        }
    }

    /// Reports that a peer's stream has closed. If it is the leader's, its process has probably
    /// exited, so followers campaign early, staggered by id to avoid a split vote. If only the
    /// stream failed, the others still hear the leader and refuse. A lease grant is waited out
    /// first, because the leader may still be serving reads.
    pub fn report_stream_ended(&mut self, from: NodeId) {
        if !matches!(self.role, RoleState::Follower { leader: Some(leader) } if leader == from) {
            return;
        }
        self.role = RoleState::Follower { leader: None };
        self.events.cause = Cause::Disconnected(from);
        let voters = self.other_voters();
        let before = voters.iter().filter(|voter| **voter < self.id && **voter != from).count();
        let before = u32::try_from(before).unwrap_or(u32::MAX);
        let wait = STAGGER_TICKS.saturating_mul(before).saturating_add(FAST_ELECTION_TICKS);
        let wait = wait.saturating_add(self.lease_grant_ticks);
        let soon = self.election_elapsed.saturating_add(wait);
        self.election_timeout = self.election_timeout.min(soon);
    }
}
