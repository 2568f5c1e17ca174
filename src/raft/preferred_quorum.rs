//! Whom the leader asks first: as many followers as a quorum needs.
//!
//! A quorum commits an entry, and confirms a read. Who answers after it has cost as much, and made
//! nothing faster. So while all is well a leader speaks at once only to its *front*: the followers
//! that, together with it, were the quorum last time. The others get what has gathered with the
//! next heartbeat: one message, and one sync, where the front had many.
//!
//! ```text
//!   leader     ─┬──┬──┬──┬──┬──┬─ heartbeat ┬──┬──┬──►
//!   front       └► └► └► └► └► └►           └► └► └►     answers: committed
//!   the others                           └►              all of it
//! ```
//!
//! Where one of the front has failed, or is slow, that is too late. So when the stream to it
//! breaks, or a tick finds something that the one before has seen already, everybody is asked, and
//! who answers first is the front from then on: one write in flight takes two ticks longer, at the
//! most.
//!
//! Only time depends on it. What a quorum is, who may vote, and what is committed remain as they
//! are; an entry is on as many disks as ever, on some of them a heartbeat later.

use std::collections::BTreeSet;

use super::progress::{Progress, ProgressState};
use super::quorum::quorum_reached;
use super::{Index, NodeId, Raft, RoleState};

/// After so many ticks everybody is asked, should the next heartbeat be further away than that.
const BROADCAST_TICKS_MAX: u32 = 5;

/// The followers that a leader asks first.
#[derive(Clone, Debug, Default)]
pub(super) struct PreferredQuorum {
    /// None, as long as it is not known who answers first: then that is everybody.
    followers: BTreeSet<NodeId>,
    /// Everybody is asked in this turn.
    is_broadcast: bool,
    /// Ticks since everybody was asked.
    elapsed: u32,
    /// Where the log ended at the last tick.
    last_at_tick: Index,
    /// Where the log ended when everybody was asked last.
    broadcast_index: Index,
}

impl PreferredQuorum {
    /// Lets a tick pass that finds a log up to `last`, committed up to `commit`.
    pub(super) fn tick(&mut self, commit: Index, last: Index) {
        let last_at_tick = std::mem::replace(&mut self.last_at_tick, last);
        self.elapsed += 1;
        self.is_broadcast |= commit < last_at_tick || self.elapsed >= BROADCAST_TICKS_MAX;
    }

    /// Has everybody asked in this turn. Returns whether somebody has been left out lately.
    pub(super) fn request_broadcast(&mut self) -> bool {
        self.is_broadcast = true;
        !self.followers.is_empty()
    }

    /// A follower is out of reach. Returns whether the others are asked instead, from this turn on
    /// until some of them have answered.
    pub(super) fn remove_unreachable(&mut self, id: NodeId) -> bool {
        let is_lost = self.followers.remove(&id);
        if is_lost {
            self.followers.clear();
            self.is_broadcast = true;
        }
        is_lost
    }

    /// Returns whether a follower is asked in this turn.
    pub(super) fn includes(&self, id: NodeId) -> bool {
        self.is_broadcast || self.followers.is_empty() || self.followers.contains(&id)
    }

    /// Returns whether a follower is sent entries in this turn. Where the logs may not agree yet,
    /// and where the last heartbeat has brought more than a window lets through, the next message
    /// follows from the last answer, and time is lost by waiting.
    pub(super) fn is_sent_entries(&self, id: NodeId, progress: &Progress) -> bool {
        self.includes(id)
            || progress.state() != ProgressState::Replicate
            || progress.next_index <= self.broadcast_index
    }

    /// Ends the turn, with a log up to `last`: the others wait for the next heartbeat.
    pub(super) fn end_turn(&mut self, last: Index) {
        if std::mem::take(&mut self.is_broadcast) {
            self.broadcast_index = last;
            self.elapsed = 0;
        }
    }
}

impl Raft {
    /// Somebody waits for all followers: they are sent what they lack in the next turn.
    pub fn ask_everybody(&mut self) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.preferred.request_broadcast();
        }
    }

    /// Takes in that a quorum has answered: the followers in it are the next front, no more of them
    /// than it takes beside the leader itself.
    pub(super) fn choose_preferred_quorum(&mut self, has_answered: impl Fn(&Progress) -> bool) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if !self.options.asks_quorum_first {
            return;
        }
        // Whoever has answered stands before who has not, and among them those who were good enough
        // last time. This server itself counts even if its disk was last: it writes anyway.
        let rank = |id: NodeId| {
            let has_answered = leader.peers.get(&id).is_some_and(&has_answered);
            (id == self.id, has_answered, leader.preferred.followers.contains(&id), id)
        };
        let configuration = self.configurations.in_force();
        let last = quorum_reached(configuration, rank);
        let others = leader.peers.keys().filter(|id| configuration.is_voter(**id));
        leader.preferred.followers = others.copied().filter(|id| rank(*id) >= last).collect();
        // One that answered before it was lost will not do so again.
        let is_lost =
            |id| leader.peers.get(id).map(Progress::state) != Some(ProgressState::Replicate);
        if leader.preferred.followers.iter().any(is_lost) {
            leader.preferred.followers.clear();
        }
    }
}
