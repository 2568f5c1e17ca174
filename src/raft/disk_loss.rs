//! Detection of a lost or rolled-back disk, and the fence that follows (`docs/disk-loss.md`).
//!
//! Such a server has forgotten its term as well as its log, so it could help a deposed leader to
//! commit entries or confirm reads. It is *fenced*, and acknowledges nothing, until its recovery
//! mark is durable and it has adopted the highest term of enough voters. `recovery.rs` does the
//! rest. Terms are collected with a pre-vote for term 1, which every release refuses with its term.

use std::collections::BTreeSet;

use super::bootstrap::Bootstrap;
use super::message::{Envelope, Message};
use super::quorum::quorum_reached;
use super::recovery::Recovering;
use super::{EntryId, NodeId, Options, Raft, Term};

/// The state of a recovering server that cannot trust its own term yet.
#[derive(Debug, Default)]
pub(super) struct Fence {
    is_mark_durable: bool,
    /// Peers that have answered, with a term or by abstaining.
    answered: BTreeSet<NodeId>,
    /// Peers that have reported a term after any election with a forgotten vote had timed out.
    witnesses: BTreeSet<NodeId>,
    elapsed: u32,
}

impl Options {
    /// Returns the ticks between two probes of a peer.
    pub(super) fn probe_ticks(&self) -> u32 {
        (self.election_ticks.start / 2).max(1)
    }
}

impl Raft {
    /// Makes a server that has just been created detect an empty or rolled-back disk and recover.
    ///
    /// The caller must store the recovery mark ([`Envelope::is_recovery_mark`]), as
    /// [`persist::Writer`](crate::persist::Writer) does, and must not deliver messages that were
    /// sent to this server before it lost its disk.
    #[must_use]
    pub fn with_disk_loss_detection(mut self) -> Self {
        if self.other_voters().is_empty() {
            return self;
        }
        self.detects_disk_loss = true;
        if self.is_recovering() {
            self.fence = Some(Fence { is_mark_durable: true, ..Fence::default() });
            self.grant_lease();
        } else if self.term() == 0 {
            self.bootstrap = Some(Bootstrap::default());
        }
        self
    }

    /// Gives up voting until the log has caught up, and raises the fence.
    pub(super) fn begin_recovery(&mut self) {
        let nonce = self.random.next();
        self.bootstrap = None;
        self.recovering = Some(Recovering::new(nonce));
        self.fence = Some(Fence::default());
        // A forgotten lease grant ends no later than one given now.
        self.grant_lease();
        self.effects.write.recovered = false;
        // The mark must reach the writer, and a turn without a write does not.
        self.effects.write.hard_state = Some(self.hard_state);
        self.send_after_sync(
            self.id,
            Message::RequestRecovery { nonce, last: self.log.last().index },
        );
        self.request_terms();
    }

    /// Sees a message before the term rules do. Returns whether the message is consumed.
    pub(super) fn step_disk_loss(&mut self, envelope: &Envelope) -> bool {
        let &Envelope { from, to, term, ref message } = envelope;
        if !self.detects_disk_loss || to != self.id {
            return false;
        }
        if self.step_bootstrap(from, term, message) {
            return true;
        }
        match (message, &mut self.fence) {
            (_, Some(fence)) if envelope.is_recovery_mark() => fence.is_mark_durable = true,
            (&Message::RequestVoteResponse { pre: true, granted }, Some(fence)) => {
                // A grant repeats the term of the request.
                let term = if granted { 0 } else { term };
                fence.answered.insert(from);
                if term > 0 && fence.elapsed >= self.options.election_ticks.end {
                    fence.witnesses.insert(from);
                }
                if term > self.term() {
                    self.become_follower(term);
                }
            }
            (Message::RequestVote { pre: true, .. }, Some(_)) => self.abstain(from, true),
            (&Message::RequestVote { pre: true, last, .. }, None) => {
                return self.answer_bootstrap(from, term, last);
            }
            _ => return false,
        }
        self.try_lift_fence();
        true
    }

    /// Detects a rollback, and keeps a leader's messages of the current term from a fenced server.
    /// Returns whether the message is consumed.
    pub(super) fn handle_fenced(&mut self, from: NodeId, message: &Message) -> bool {
        if let Message::Heartbeat { commit, .. } = *message
            && self.detects_disk_loss
            && !self.is_recovering()
            && self.has_lost(commit)
            && self.follow(from)
        {
            self.begin_recovery();
        }
        if self.fence.is_none() {
            return false;
        }
        match message {
            Message::Heartbeat { .. } | Message::AppendEntries { .. } => {
                // Resets the leader's match index, so that it reports the true lag.
                if self.follow(from) {
                    self.request_recovery(from);
                }
            }
            // The sender's transport waits for an answer.
            Message::InstallSnapshot { .. } => {
                self.send_response(from, Message::InstallSnapshotResponse { matched: 0 });
            }
            Message::RequestRecoveryResponse { .. } => {}
            _ => return false,
        }
        true
    }

    /// Returns whether the log lacks an entry that was acknowledged in the current term. Such an
    /// entry is never removed within the term, so a late heartbeat cannot cause a false alarm.
    fn has_lost(&self, acknowledged: EntryId) -> bool {
        let differs = |term| acknowledged.term != 0 && acknowledged.term != term;
        acknowledged.index > self.commit_index
            && self.log.term_at(acknowledged.index).is_none_or(differs)
    }

    /// Repeats the request for terms.
    pub(super) fn tick_fence(&mut self) {
        let Some(fence) = &mut self.fence else { return };
        let is_due = fence.elapsed.is_multiple_of(self.options.probe_ticks());
        fence.elapsed = fence.elapsed.wrapping_add(1);
        if is_due {
            self.request_terms();
        }
    }

    /// The request claims an entry, which tells an empty peer that the cluster is established. A
    /// repaired server in term zero has seen no proof of that yet.
    fn request_terms(&mut self) {
        if let Some(fence) = self.fence.as_ref().filter(|_| self.term() > 0) {
            self.send_probes(1, EntryId { term: 1, index: 1 }, &fence.witnesses.clone());
        }
    }

    /// Lifts the fence once all voters have answered, or every majority contains a witness.
    fn try_lift_fence(&mut self) {
        let Some(fence) = self.fence.as_ref().filter(|fence| fence.is_mark_durable) else { return };
        let knows_term = self.other_voters().iter().all(|id| fence.answered.contains(id))
            || !quorum_reached(self.configuration(), |id| !fence.witnesses.contains(&id));
        if knows_term {
            self.fence = None;
            // A new nonce makes the leader resend at once what the fence has dropped.
            self.recovering = Some(Recovering::new(self.random.next()));
            if let Some(leader) = self.leader() {
                self.request_recovery(leader);
            }
        }
    }

    /// Sends a pre-vote without campaigning.
    pub(super) fn send_probes(&mut self, term: Term, last: EntryId, except: &BTreeSet<NodeId>) {
        for to in self.other_voters().into_iter().filter(|id| !except.contains(id)) {
            let message = Message::RequestVote { pre: true, last, transfer: false };
            self.effects.messages.push(Envelope { from: self.id, to, term, message });
        }
    }

    /// Refuses a vote in term zero, which says nothing about this server's term or log.
    pub(super) fn abstain(&mut self, to: NodeId, pre: bool) {
        let message = Message::RequestVoteResponse { pre, granted: false };
        self.effects.messages.push(Envelope { from: self.id, to, term: 0, message });
    }
}
