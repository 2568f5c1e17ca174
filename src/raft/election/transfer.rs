//! Leadership transfer (thesis §3.10), and fast failover when the leader's stream closes.
//!
//! 1. [`Raft::transfer_leadership`] picks the most up-to-date voter, unless the caller has ranked
//!    the voters. The leader stops accepting proposals, so that this target can catch up.
//! 2. Once the target has the whole log and all of it is committed, the leader sends
//!    [`Message::TimeoutNow`].
//! 3. The target starts an election without a pre-vote. Its requests carry the `transfer` flag,
//!    which overrides leader stickiness and lease grants.
//! 4. The old leader steps down on seeing the higher term.
//!
//! If the transfer fails, the leader accepts proposals again. It must not do so while the target's
//! vote request is on its way, because it would be deposed before it could commit them. So the
//! catch-up and the wait after TimeoutNow each get their own timeout, which grows with the round
//! trip to the target. A target that is silent or unreachable gets no extra time.
//!
//! Votes are granted and counted as usual, so at worst a transfer causes one needless election.

use crate::message::{Message, Round};
use crate::read::Reads;
use crate::replication::progress::{Progress, ProgressState};
use crate::status::events::Cause;
use crate::{NodeId, Options, Raft, RoleState};

/// Ticks until the first follower campaigns after the leader's stream closes: enough for all
/// followers to notice.
const FAST_ELECTION_TICKS: u32 = 2;
/// Ticks between the campaigns of successive followers: longer than an election takes.
const STAGGER_TICKS: u32 = 3;
/// The longest phase of a transfer, in minimum election timeouts.
const PHASE_TIMEOUTS_MAX: u32 = 5;

/// A transfer under way.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Transfer {
    to: NodeId,
    phase: Phase,
    is_timeout_now_sent: bool,
}

/// The timer of one phase of a transfer: the target's catch-up, or the wait after TimeoutNow.
#[derive(Clone, Copy, Debug, Hash)]
struct Phase {
    /// Only the heartbeats that are sent after the start of the phase have this round or a later
    /// one. A target that has acted on TimeoutNow answers none of them in this term.
    round: Round,
    elapsed_ticks: u32,
    /// Ticks until the target answered `round`. It equals `elapsed_ticks` until then.
    round_trip_ticks: u32,
}

impl Phase {
    fn begin(reads: &mut Reads) -> Self {
        reads.round += 1;
        Self { round: reads.round, elapsed_ticks: 0, round_trip_ticks: 0 }
    }

    /// Counts a tick, and returns whether the phase has timed out. It lasts for the minimum
    /// election timeout, or for two round trips if they take longer and the target still responds.
    fn tick(&mut self, target: &Progress, options: &Options) -> bool {
        self.elapsed_ticks += 1;
        self.round_trip_ticks += u32::from(target.round < self.round);
        let timeout_ticks = options.election_ticks.start;
        let ticks_max = timeout_ticks.saturating_mul(PHASE_TIMEOUTS_MAX);
        let round_trips = if target.is_recently_active(options) { 2 } else { 0 };
        let wanted_ticks = self.round_trip_ticks.saturating_mul(round_trips);
        self.elapsed_ticks >= wanted_ticks.clamp(timeout_ticks, ticks_max)
    }
}

impl Raft {
    /// Begins a leadership transfer to the most up-to-date voter, and returns it; `None` if there
    /// is none or this server is not the leader. Proposals are refused while
    /// [`Raft::is_transferring`].
    pub fn transfer_leadership(&mut self) -> Option<NodeId> {
        self.transfer_leadership_among(|_| true)
    }

    /// Ranks the voters as targets of every later transfer, including that of a membership change.
    /// The highest rank wins, and among equal ranks the most up-to-date voter. The default is zero.
    pub fn rank_successors(&mut self, ranks: Vec<(NodeId, usize)>) {
        self.successor_ranks = ranks;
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
            let (to, _) = live.max_by_key(|(id, peer)| {
                let rank = self.successor_ranks.iter().find(|it| it.0 == **id).map_or(0, |it| it.1);
                (peer.state() == ProgressState::Replicate, rank, peer.match_index)
            })?;
            let phase = Phase::begin(&mut leader.reads);
            leader.transfer = Some(Transfer { to: *to, phase, is_timeout_now_sent: false });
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
            transfer.phase = Phase::begin(&mut leader.reads);
            leader.lease.is_revoked = true;
            let to = transfer.to;
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Aborts a transfer whose current phase has timed out.
    pub(crate) fn tick_transfer(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let target = leader.peers.get(&transfer.to);
        if target.is_none_or(|target| transfer.phase.tick(target, &self.options)) {
            leader.transfer = None;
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
