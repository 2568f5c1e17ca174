//! Eager followers: those that get entries and the commit index without delay.
//!
//! A follower normally learns of a commit from the next AppendEntries or heartbeat. That is too
//! late if its clients wait for its apply, as subscribers do. So the leader replicates to an eager
//! follower even outside the preferred quorum, and sends it an extra heartbeat whenever it could
//! commit more. This affects only latency.

use raftkv_types::small_map::SmallMap;

use crate::{Index, NodeId, Raft, RoleState};

/// The eager followers of a leader, each with the highest commit index sent to it.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct EagerFollowers(SmallMap<NodeId, Index>);

impl EagerFollowers {
    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.0.contains_key(&id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn note_sent(&mut self, to: NodeId, commit: Index) {
        if let Some(sent) = self.0.get_mut(&to) {
            *sent = commit.max(*sent);
        }
    }
}

impl Raft {
    /// Sets whether a follower is eager. Only a leader records this, and only for its term.
    pub fn set_eager(&mut self, follower: NodeId, is_eager: bool) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if is_eager && leader.peers.contains_key(&follower) {
            leader.eager.0.get_or_insert_with(follower, || 0);
        } else {
            leader.eager.0.remove(&follower);
        }
    }

    /// Sends the commit index to the eager followers that lack it.
    pub(crate) fn send_commit_to_eager(&mut self) {
        let announced = self.announced_commit();
        let RoleState::Leader(leader) = &mut self.role else { return };
        if leader.eager.is_empty() {
            return;
        }
        // This turn's other messages will not carry the part of their commit that is withheld.
        leader.eager.0.iter_mut().for_each(|(_, sent)| *sent = announced.min(*sent));
        let lacking = leader.eager.0.iter().filter_map(|(id, sent)| {
            let commit = announced.min(leader.peers.get(id)?.match_index);
            (commit > *sent).then_some((*id, commit))
        });
        for (to, commit) in lacking.collect::<Vec<_>>() {
            let round = self.round_to_repeat();
            self.send_heartbeat(to, commit, round);
        }
    }
}
