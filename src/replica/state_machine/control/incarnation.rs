//! Incarnations: keep a removed node apart from a later member with the same id.
//!
//! An id's incarnation is the number of its tombstones in the log. A tombstone is logged after the
//! removal has committed, and commits before the id joins again. So in every log, the roster gives
//! the incarnation that the configuration means. Each node stores its own, and sends it with every
//! message. To Raft's quorums, two incarnations are then two servers:
//!
//! - A lower incarnation than the roster's is removed for good. Its messages are dropped.
//! - A higher one shows that this log lags. The sender may lead or campaign (thesis §4.1), but it
//!   is not the member that this configuration lists, so its votes and acknowledgements are
//!   dropped.
//! - A node that learns of a higher incarnation of its own id is removed, unless its log is empty.
//! - A node with an empty log takes the incarnation that its leader gives it, and recovers like a
//!   member that has lost its disk. Until then the leader drops its messages, so it stays fenced,
//!   and its log stays empty.

use std::cmp::Ordering;

use raftkv_raft::{Message, Raft};
use raftkv_storage::members::{Incarnation, Roster};
use raftkv_storage::types::NodeId;

/// Returns whether a message may reach Raft. `known` is the sender's incarnation in the roster.
pub fn admits(message: &Message, sender: Incarnation, known: Incarnation) -> bool {
    match sender.cmp(&known) {
        Ordering::Less => false,
        Ordering::Equal => true,
        Ordering::Greater => !is_from_follower(message),
    }
}

fn is_from_follower(message: &Message) -> bool {
    matches!(
        message,
        Message::RequestVoteResponse { granted: true, .. }
            | Message::AppendEntriesResponse { .. }
            | Message::AppendEntriesRejected { .. }
            | Message::HeartbeatResponse { .. }
            | Message::InstallSnapshotResponse { .. }
            | Message::RequestRecovery { .. }
            | Message::RequestReadIndex { .. }
    )
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnIncarnation {
    pub(crate) number: Incarnation,
    /// Whether a leader has given it since this node started.
    is_confirmed: bool,
}

impl OwnIncarnation {
    pub(super) fn new(number: Incarnation) -> Self {
        Self { number, is_confirmed: false }
    }

    /// Returns `None` if this node is empty and may still become any incarnation.
    pub(crate) fn claimed(self, raft: &Raft) -> Option<Incarnation> {
        (self.is_confirmed || raft.last().index > 0).then_some(self.number)
    }

    /// Takes this node's incarnation in a peer's roster. Returns whether this node is removed.
    pub(super) fn learn(&mut self, from: NodeId, given: Incarnation, raft: &mut Raft) -> bool {
        if raft.last().index > 0 {
            return given > self.number;
        }
        if raft.leader() == Some(from) {
            self.is_confirmed = true;
            if std::mem::replace(&mut self.number, given) != given {
                raft.begin_recovery();
            }
        }
        false
    }

    /// Returns whether this node has received its own tombstone, in entries for its successor.
    pub(super) fn is_superseded(self, raft: &Raft, roster: &Roster) -> bool {
        roster.incarnation(raft.id()) > self.number
    }
}
