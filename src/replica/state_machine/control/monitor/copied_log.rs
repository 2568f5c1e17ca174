//! Voting of a node that has started on a copy of its data directory
//! (`docs/internals/disk-loss.md`).
//!
//! The copy may lack acknowledged entries, so the node recovers from a leader. No leader can be
//! elected if a majority of the directories was moved to new disks. The node therefore also votes
//! again once every other voter has reported its log, but only for a log that is as up-to-date as
//! the best of them. That log has every committed entry that any voter still has.

use raftkv_raft::{Message, Raft};
use raftkv_storage::types::{EntryId, NodeId};

use crate::state_machine::peers::{Peer, Peers};

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum CopiedLog {
    /// The directory is no copy, or the node has caught up.
    #[default]
    Current,
    /// The node has waited for a leader, or for the other voters' reports, for this many ticks.
    Unchecked(u32),
    /// The node votes only for logs that reach this entry, until its own log does.
    Behind(EntryId),
}

/// Returns the other voters that have not reported a log. An empty voter may be running in the
/// wrong directory, so its report proves nothing.
pub(super) fn awaited_voters(raft: &Raft, peers: &Peers) -> Vec<NodeId> {
    let has_log = |id| peers.get(id).map(Peer::report).is_some_and(|it| it.last.index > 0);
    let voters = &raft.configuration().voters | &raft.configuration().outgoing;
    voters.into_iter().filter(|id| *id != raft.id() && !has_log(*id)).collect()
}

impl CopiedLog {
    /// With `is_forced`, the node leaves out the voters that do not answer.
    pub(super) fn tick(&mut self, raft: &mut Raft, peers: &Peers, is_forced: bool) {
        let best = |raft: &Raft| {
            let voters = peers.voters(raft).filter(|(_, peer)| peer.is_reachable() || !is_forced);
            voters.map(|(_, peer)| peer.report().last).fold(raft.last(), Ord::max)
        };
        *self = match *self {
            Self::Current => Self::Current,
            Self::Unchecked(_) if !raft.is_recovering() => Self::Current,
            // By then, a candidate has discarded any vote that the copy does not record.
            Self::Unchecked(ticks)
                if ticks >= raft.options().election_ticks.end
                    && raft.leader().is_none()
                    && (is_forced || awaited_voters(raft, peers).is_empty()) =>
            {
                let best = best(raft);
                raft.resume_voting(best.term);
                Self::Behind(best)
            }
            Self::Unchecked(ticks) => Self::Unchecked(ticks.saturating_add(1)),
            Self::Behind(floor) if raft.last() >= floor => {
                raft.clear_recovery_mark();
                Self::Current
            }
            Self::Behind(floor) if is_forced => Self::Behind(floor.min(best(raft))),
            Self::Behind(floor) => Self::Behind(floor),
        };
    }

    /// Returns whether a log that ends at `last` is too old to lead.
    pub(super) fn rules_out(self, last: EntryId) -> bool {
        matches!(self, Self::Behind(floor) if last < floor)
    }

    /// Returns whether a message asks for a vote that this node must not give. The probes of an
    /// empty or recovering node pass: their logs are behind this node's, so Raft refuses them.
    pub(super) fn withholds_vote(self, message: &Message, raft: &Raft) -> bool {
        matches!(*message, Message::RequestVote { last, .. }
            if last >= raft.last() && self.rules_out(last))
    }
}
