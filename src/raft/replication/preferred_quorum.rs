//! Preferred quorum: the leader sends at once only to as many followers as a majority needs.
//!
//! Responses beyond a quorum cost CPU and disk without speeding up a commit or a read. So the
//! leader prefers the followers that formed the last quorum with it. The others get the accumulated
//! entries with the next heartbeat, in one message and one fsync.
//!
//! ```text
//!   leader     ─┬──┬──┬──┬──┬──┬─ heartbeat ┬──┬──┬──►
//!   preferred   └► └► └► └► └► └►           └► └► └►     acknowledge: committed
//!   others                               └►              one batch
//! ```
//!
//! If the stream to a preferred follower breaks, or two consecutive ticks see the same entry
//! uncommitted or the same ReadIndex round unanswered, the leader broadcasts to all followers and
//! prefers the first to respond. A slow or failed follower thus costs a request at most two ticks.
//!
//! The preferred followers form a quorum only together with the leader. If they acknowledge an
//! entry before the leader's own sync has ended, the leader therefore sends to all voters at once.
//! It keeps doing so for as long as their acknowledgements commit entries before its disk does.
//!
//! This affects only latency. The rules for voting and committing are unchanged, and every follower
//! still gets every entry, some a heartbeat later.

use super::progress::{Progress, ProgressState};
use crate::membership::quorum::quorum_reached;
use crate::{Index, NodeId, Raft, RoleState};

/// The most ticks between two broadcasts, even if the heartbeat interval is longer.
const BROADCAST_TICKS_MAX: u32 = 5;
/// The fewest ticks between two attempts to commit without the leader's disk. On a fast network, a
/// healthy disk often ends its sync just after a follower's, and an attempt then gains nothing.
const BYPASS_INTERVAL_TICKS: u32 = 5;

/// The followers to which a leader sends without delay.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct PreferredQuorum {
    /// Empty until a quorum has responded; all followers are then preferred.
    followers: Vec<NodeId>,
    /// Whether this turn sends to all followers.
    is_broadcast: bool,
    /// Ticks since the last broadcast.
    elapsed: u32,
    /// The last log index at the previous tick.
    last_at_tick: Index,
    /// The last log index at the previous broadcast.
    broadcast_index: Index,
    /// Whether all voters get new entries at once, because the leader's own disk lags.
    pub(crate) bypasses_own_disk: bool,
    /// Ticks until a late sync may start the bypass again.
    bypass_wait_ticks: u32,
}

impl PreferredQuorum {
    /// Requests a broadcast if one is due, or an entry seen by the previous tick is uncommitted.
    pub(crate) fn tick(&mut self, commit: Index, last: Index) {
        let last_at_tick = std::mem::replace(&mut self.last_at_tick, last);
        self.elapsed += 1;
        self.bypass_wait_ticks = self.bypass_wait_ticks.saturating_sub(1);
        self.is_broadcast |= commit < last_at_tick || self.elapsed >= BROADCAST_TICKS_MAX;
    }

    /// Sends to all followers in this turn. Returns whether a preferred quorum is in use.
    pub(crate) fn request_broadcast(&mut self) -> bool {
        self.is_broadcast = true;
        !self.followers.is_empty()
    }

    /// Dissolves the preferred quorum if it includes this follower, and returns whether it did.
    pub(crate) fn remove_unreachable(&mut self, id: NodeId) -> bool {
        let is_lost = self.followers.contains(&id);
        if is_lost {
            self.followers.clear();
            self.is_broadcast = true;
        }
        is_lost
    }

    /// Returns whether this turn sends to a follower.
    pub(crate) fn includes(&self, id: NodeId) -> bool {
        self.is_broadcast || self.followers.is_empty() || self.followers.contains(&id)
    }

    /// Returns whether this turn sends entries to a follower. One that is being probed, or whose
    /// window was too small for the last broadcast, does not wait for the next heartbeat.
    pub(crate) fn is_sent_entries(&self, id: NodeId, progress: &Progress) -> bool {
        self.includes(id)
            || progress.state() != ProgressState::Replicate
            || progress.next_index <= self.broadcast_index
    }

    /// Ends the turn. If it was a broadcast, records the last log index and restarts the interval.
    pub(crate) fn end_turn(&mut self, last: Index) {
        if std::mem::take(&mut self.is_broadcast) {
            self.broadcast_index = last;
            self.elapsed = 0;
        }
    }
}

impl Raft {
    /// Replicates to all followers in the next `Ready`, not only to the preferred quorum.
    pub fn replicate_to_all(&mut self) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.preferred.request_broadcast();
        }
    }

    /// Sends to all voters from this turn on, if an entry that a follower has acknowledged up to
    /// `matched` is uncommitted only because the leader's own sync has not ended.
    pub(crate) fn bypass_own_disk_if_late(&mut self, matched: Index) {
        let RoleState::Leader(leader) = &self.role else { return };
        let is_late = matched > self.commit_index.max(self.persisted_index)
            && !leader.preferred.followers.is_empty()
            && leader.preferred.bypass_wait_ticks == 0
            && !self.awaits_followers();
        if is_late && let RoleState::Leader(leader) = &mut self.role {
            leader.preferred.bypasses_own_disk = true;
            leader.preferred.bypass_wait_ticks = BYPASS_INTERVAL_TICKS;
        }
    }

    /// Chooses the followers that get the next entries at once, after the commit index has risen.
    pub(crate) fn choose_followers_after_commit(&mut self) {
        let commit = self.commit_index;
        self.choose_preferred_quorum(|progress| progress.match_index >= commit);
        if let RoleState::Leader(leader) = &mut self.role {
            leader.preferred.bypasses_own_disk =
                self.options.asks_quorum_first && self.persisted_index < commit;
        }
    }

    /// Prefers the fewest responding followers that form a quorum with the leader.
    pub(crate) fn choose_preferred_quorum(&mut self, has_answered: impl Fn(&Progress) -> bool) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if !self.options.asks_quorum_first {
            return;
        }
        // Usually exactly the preferred followers have responded, and they stay preferred.
        let is_unchanged = |(id, peer): (&NodeId, &Progress)| {
            if leader.preferred.followers.contains(id) {
                has_answered(peer) && peer.state() == ProgressState::Replicate
            } else {
                !has_answered(peer)
            }
        };
        if leader.peers.values().any(&has_answered) && leader.peers.iter().all(is_unchanged) {
            return;
        }
        // Rank responders first, and among them the currently preferred. The leader always counts:
        // it needs no disk for a ReadIndex round, and `bypasses_own_disk` covers a late sync.
        let rank = |id: NodeId| {
            let has_answered = leader.peers.get(&id).is_some_and(&has_answered);
            (id == self.id, has_answered, leader.preferred.followers.contains(&id), id)
        };
        let configuration = self.configurations.in_force();
        let last = quorum_reached(configuration, rank);
        let others = leader.peers.keys().filter(|id| configuration.is_voter(**id));
        leader.preferred.followers = others.copied().filter(|id| rank(*id) >= last).collect();
        // A follower may have become unreachable since it responded.
        let is_lost =
            |id| leader.peers.get(id).map(Progress::state) != Some(ProgressState::Replicate);
        if leader.preferred.followers.iter().any(is_lost) {
            leader.preferred.followers.clear();
        }
    }
}
