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

use super::message::Message;
use super::{Entry, EntryId, HardState, Index, NodeId, Raft, RoleState, SnapshotMeta, Term};

/// What the disk gave back after a restart. Empty at the first start.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// The entry right before `entries`: at or below the snapshot's last, or zero.
    pub base: EntryId,
    /// The log from there on, without a gap.
    pub entries: Vec<Entry>,
    /// Whether more was acknowledged than this, and lost.
    pub is_recovering: bool,
    /// The longest lease grant that it may have given, in microseconds; `u64::MAX` if unknown.
    pub pledged_us: u64,
}

/// What a recovering server knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recovering {
    /// Drawn at the start: tells answers to this life from those to an earlier one.
    nonce: u64,
    /// The term whose leader the rest is about.
    term: Term,
    /// As far as the log is known to agree with that leader's.
    matched: Index,
    /// As far as it has to, once the leader has said so.
    until: Option<Index>,
}

impl Recovering {
    pub(super) fn new(nonce: u64) -> Self {
        Self { nonce, term: 0, matched: 0, until: None }
    }
}

impl Raft {
    /// Returns whether this server has lost what it acknowledged and does not have it back yet.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.recovering.is_some()
    }

    /// Takes the next follower that has told this leader of losing acknowledged entries.
    pub fn take_lost_peer(&mut self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &mut self.role else { return None };
        leader.lost_peers.pop_first()
    }

    /// Tells the leader that this server is recovering, if it is. Again and again, for an answer
    /// may be lost, and the leader may take an acknowledgement of an earlier life for a new one.
    pub(super) fn request_recovery(&mut self, leader: NodeId) {
        if let Some(Recovering { nonce, .. }) = self.recovering {
            let last = self.log.last().index;
            self.send_response(leader, Message::RequestRecovery { nonce, last });
        }
    }

    /// Begins anew with a follower that has lost its log, and tells it how far it has to come.
    pub(super) fn handle_request_recovery(&mut self, from: NodeId, nonce: u64, reaches: Index) {
        let last = self.log.last().index;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        // The request does not count for check-quorum: a fenced follower sends it too.
        if progress.is_new_loss(nonce, reaches) {
            leader.lost_peers.insert(from);
        }
        progress.reset_after_loss(nonce, reaches, last);
        self.send(from, Message::RequestRecoveryResponse { nonce, last });
    }

    /// Learns how far the log has to agree with the leader's.
    pub(super) fn handle_request_recovery_response(
        &mut self,
        from: NodeId,
        nonce: u64,
        last: Index,
    ) {
        if !self.follow(from) {
            return;
        }
        if let Some(recovering) = self.recovering_now().filter(|now| now.nonce == nonce) {
            // The first answer is enough, and an earlier one asks for less.
            recovering.until.get_or_insert(last);
            self.end_recovery();
        }
    }

    /// Takes notice that the log agrees with the leader's up to `matched`, and that this is written
    /// with this turn at the latest.
    pub(super) fn note_agreement(&mut self, matched: Index) {
        if let Some(recovering) = self.recovering_now() {
            recovering.matched = recovering.matched.max(matched);
            self.end_recovery();
        }
    }

    /// Returns what is known of the leader of this term; of an earlier one it counts no more.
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
