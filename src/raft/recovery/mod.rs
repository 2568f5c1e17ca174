//! Recovery from log loss: a server that has lost acknowledged entries must catch up before it
//! votes.
//!
//! Term and vote are stored twice, so a corrupt log does not cause a second vote in a term. But an
//! entry may have been committed on this server's acknowledgement. If it voted with a shorter log,
//! it could elect a leader that lacks the entry. A *recovering* server therefore replicates and
//! acknowledges, but neither votes nor campaigns until it holds every entry that it may have
//! acknowledged (compare Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage*,
//! FAST '18).
//!
//! 1. After each heartbeat, the server sends `RequestRecovery` with its last index and a nonce that
//!    it drew when recovery began.
//! 2. The leader resets the follower's progress, and responds with its own last index.
//! 3. Once the follower's log durably matches the leader's up to that index, it votes again.
//!
//! To see that this suffices, let e be a lost entry that was acknowledged to the leader of term t.
//! The server follows no leader of a term before t, because it has kept or relearnt its term
//! (`disk_loss.rs`). That leaves two cases:
//!
//! - It follows the leader of t. A leader never removes entries, so e is at or below any last index
//!   that it reports *after* e was acknowledged. The nonce rules out an older response.
//! - It follows a leader of a later term. If e was committed in t, that leader has held it since
//!   its election (Leader Completeness; the server's earlier votes were valid). If not, e can no
//!   longer be committed in t, because a majority has left that term.

pub(crate) mod bootstrap;
pub(crate) mod disk_loss;

use crate::message::Message;
use crate::{
    Entry, EntryId, HardState, Index, NodeId, Payload, Raft, RoleState, SnapshotMeta, Term,
};

/// How many new nonces a leader accepts from one follower in a tick. Two processes with one ID
/// would otherwise restart each other's recovery in an endless exchange of messages.
const RECOVERIES_PER_TICK_MAX: u8 = 4;

/// The persistent state read from disk at start-up. Empty at the first start.
#[derive(Clone, Debug, Default, Hash)]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// The entry right before `entries`: at or below the snapshot's last, or zero.
    pub base: EntryId,
    /// The consecutive log entries after `base`.
    pub entries: Vec<Entry>,
    /// Whether acknowledged entries may be missing, so that the server must recover before voting.
    pub is_recovering: bool,
    /// The longest lease grant that it may have given, in microseconds; `u64::MAX` if unknown.
    pub pledged_us: u64,
}

/// A recovering server's progress in catching up with the leader.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Recovering {
    /// A random id of this recovery attempt, so that responses to an earlier one are ignored.
    nonce: u64,
    /// The term to which `matched` and `until` apply.
    term: Term,
    /// The last index known to match the log of that term's leader.
    matched: Index,
    /// The index that `matched` must reach, once the leader has reported it.
    until: Option<Index>,
}

impl Recovering {
    pub(crate) fn new(nonce: u64) -> Self {
        Self { nonce, term: 0, matched: 0, until: None }
    }
}

impl Raft {
    /// Returns whether this server may have lost acknowledged entries, and has not caught up yet.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.recovering.is_some()
    }

    /// Takes the next follower that has told this leader of losing acknowledged entries.
    pub fn take_lost_peer(&mut self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &mut self.role else { return None };
        leader.lost_peers.pop_first()
    }

    /// Sends `RequestRecovery` if this server is recovering. It is repeated after each heartbeat: a
    /// response may be lost, or an acknowledgement from before the loss may reach the leader late.
    pub(crate) fn request_recovery(&mut self, leader: NodeId) {
        if let Some(Recovering { nonce, .. }) = self.recovering {
            let last = self.log.last().index;
            self.send_response(leader, Message::RequestRecovery { nonce, last });
        }
    }

    /// Resets a recovering follower's progress, and responds with the index that it must reach.
    pub(crate) fn handle_request_recovery(&mut self, from: NodeId, nonce: u64, reaches: Index) {
        let last = self.log.last().index;
        let needs_noop = self.may_miss_candidate_of(from);
        if needs_noop && self.is_transferring() {
            return; // A new entry would make the target lose its election. The follower asks again.
        }
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        let is_first = progress.recovery_nonce != Some(nonce);
        if is_first && progress.recoveries_in_tick == RECOVERIES_PER_TICK_MAX {
            return;
        }
        progress.recoveries_in_tick += u8::from(is_first);
        // The request does not count for check-quorum: a fenced follower sends it too.
        if progress.is_new_loss(nonce, reaches) {
            leader.lost_peers.insert(from);
        }
        progress.reset_after_loss(nonce, reaches, last);
        // This entry makes a forgotten vote useless to its candidate (`disk_loss.rs`).
        if is_first && needs_noop {
            progress.fence_index = last + 1;
            self.append(Payload::Noop);
        }
        self.send(from, Message::RequestRecoveryResponse { nonce, last });
    }

    /// Records the index up to which the log must match the leader's for recovery to end.
    pub(crate) fn handle_request_recovery_response(
        &mut self,
        from: NodeId,
        nonce: u64,
        last: Index,
    ) {
        if !self.follow(from) {
            return;
        }
        if let Some(recovering) = self.recovering_now().filter(|now| now.nonce == nonce) {
            // Keep the first target: it is sufficient, and later ones grow with the leader's log.
            recovering.until.get_or_insert(last);
            self.end_recovery();
        }
    }

    /// Records that the log matches the leader's up to `matched`. Those entries must be in this
    /// turn's write or an earlier one.
    pub(crate) fn note_agreement(&mut self, matched: Index) {
        if let Some(recovering) = self.recovering_now() {
            recovering.matched = recovering.matched.max(matched);
            self.end_recovery();
        }
    }

    /// Returns the recovery progress, after resetting it if the term has changed.
    fn recovering_now(&mut self) -> Option<&mut Recovering> {
        let term = self.term();
        let recovering = self.recovering.as_mut()?;
        if recovering.term != term {
            *recovering = Recovering { term, ..Recovering::new(recovering.nonce) };
        }
        Some(recovering)
    }

    /// Ends recovery if the log has caught up. After a crash before that is durable, recovery
    /// starts again. A vote is sent only after the entries that it depends on are synced.
    fn end_recovery(&mut self) {
        let done = |now: &Recovering| now.until.is_some_and(|until| until <= now.matched);
        if self.recovering.as_ref().is_some_and(done) {
            self.recovering = None;
            self.effects.write.recovered = true;
        }
    }
}
