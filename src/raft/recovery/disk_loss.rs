//! Detection of a lost or rolled-back disk, and the fence that follows
//! (`docs/internals/disk-loss.md`).
//!
//! Such a server has forgotten its term as well as its log, so it could help a deposed leader to
//! commit entries or confirm reads. It is *fenced*, and acknowledges nothing, until its recovery
//! mark is durable and it knows that its term is current. `mod.rs` does the rest. It learns
//! that in one of two ways:
//!
//! - It waits until any election with a forgotten vote has timed out, then sends a ReadIndex
//!   request. The response proves that a quorum of the *leader's* configuration, without this
//!   server, was still in the leader's term. The server's own configuration may be outdated.
//! - While the members have never changed, it need not wait: it adopts the highest term of all
//!   other voters. It asks with a pre-vote for term 1, which every release refuses with its term.
//!
//! A forgotten vote can be delayed for longer than any wait. So where its candidate could go
//! unnoticed, the leader answers the ReadIndex request only after it has committed a no-op without
//! this server. A candidate from before the loss lacks the no-op, and can no longer win. Leaders up
//! to version 0.1.1 append no such entry, and rely on the wait alone.

use std::collections::BTreeSet;

use super::Recovering;
use super::bootstrap::{Bootstrap, is_probe};
use crate::message::{Envelope, Message};
use crate::status::events::Refusal;
use crate::{EntryId, NodeId, Options, Raft, Term};

/// The state of a recovering server that cannot trust its own term yet.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Fence {
    is_mark_durable: bool,
    /// Peers that have told their term.
    answered: BTreeSet<NodeId>,
    /// The last term whose leader has answered `RequestRecovery`, and so has appended any no-op.
    announced_term: Term,
    /// The nonce of the ReadIndex request, once it has been sent.
    nonce: Option<u64>,
    elapsed: u32,
}

impl Options {
    /// Returns the ticks between two probes of a peer.
    pub(crate) fn probe_ticks(&self) -> u32 {
        (self.election_ticks.start / 2).max(1)
    }
}

impl Raft {
    /// Makes a server that has just been created detect an empty or rolled-back disk and recover.
    ///
    /// The caller must store the recovery mark ([`Envelope::is_recovery_mark`]), as
    /// a node's log writer does, and must not deliver messages that were sent to this server before
    /// it lost its disk.
    #[must_use]
    pub fn with_disk_loss_detection(mut self) -> Self {
        self.detects_disk_loss = true;
        if self.is_recovering() {
            self.fence = Some(Fence { is_mark_durable: true, ..Fence::default() });
            self.grant_lease();
        } else if self.term() == 0 && !self.other_voters().is_empty() {
            self.bootstrap = Some(Bootstrap::default());
        }
        self
    }

    /// Sets whether the members may differ from the founders. With disk loss detection, the caller
    /// must set it unless the other founders have confirmed, since this server started, that their
    /// logs hold no membership change.
    pub fn set_reconfigured(&mut self, is_reconfigured: bool) {
        self.is_reconfigured = is_reconfigured;
        self.try_lift_fence();
    }

    /// Gives up voting until the log has caught up, and raises the fence.
    pub fn begin_recovery(&mut self) {
        let nonce = self.random.next();
        self.bootstrap = None;
        self.recovering = Some(Recovering::new(nonce));
        self.fence = Some(Fence::default());
        // A forgotten lease grant ends no later than one given now.
        self.grant_lease();
        self.effects.write.recovered = false;
        // Force a write: only a turn with a write reaches the writer, which must store the mark.
        self.effects.write.hard_state = Some(self.hard_state);
        self.send_after_sync(
            self.id,
            Message::RequestRecovery { nonce, last: self.log.last().index },
        );
        self.request_terms();
    }

    /// Ends recovery without a leader, in at least `term`. The caller has asked the other voters
    /// for their logs. Until this server's log is as up-to-date as the best of them, the caller
    /// must keep it from campaigning, and from voting for any log that is not. The recovery mark
    /// stays on the disk until [`Raft::clear_recovery_mark`], so a restart repeats all this.
    pub fn resume_voting(&mut self, term: Term) {
        self.become_follower(term.max(self.term()));
        (self.recovering, self.fence) = (None, None);
    }

    /// Deletes the mark that [`Raft::resume_voting`] has left, unless recovery has begun again.
    pub fn clear_recovery_mark(&mut self) {
        self.effects.write.recovered |= !self.is_recovering();
    }

    /// Handles bootstrap and fence messages before the term rules of §5.1 apply. Returns whether
    /// the message is consumed.
    pub(crate) fn step_disk_loss(&mut self, envelope: &Envelope) -> bool {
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
                // An abstention hides the sender's term, and a grant repeats the term of its
                // request, which may be from before the loss. Only a peer in term zero grants a
                // pre-vote for term 1.
                let shows_term = if granted { term == 1 } else { term > 0 };
                if shows_term {
                    fence.answered.insert(from);
                }
                if !granted && term > self.term() {
                    self.become_follower(term);
                }
            }
            (&Message::RequestVote { pre: true, last, .. }, Some(_)) => {
                if !is_probe(term, last) {
                    self.note_refusal(from, true, Refusal::Recovering);
                }
                self.abstain(from, true);
            }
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
    pub(crate) fn handle_fenced(&mut self, from: NodeId, message: &Message) -> bool {
        if let Message::Heartbeat { commit, .. } = *message
            && self.detects_disk_loss
            && !self.is_recovering()
            && self.has_lost(commit)
            && self.follow(from)
        {
            self.begin_recovery();
        }
        let Some(fence) = &mut self.fence else { return false };
        match message {
            Message::RequestReadIndexResponse { nonce, .. } if fence.nonce == Some(*nonce) => {
                self.lift_fence();
            }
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
            Message::RequestRecoveryResponse { nonce, .. } => {
                if self.recovering.is_some_and(|recovering| recovering.nonce == *nonce) {
                    fence.announced_term = self.hard_state.term;
                }
            }
            _ => return false,
        }
        true
    }

    /// Returns whether a quorum without `voter` could also exclude a candidate that it has voted
    /// for. With at most four voters that do not change, that quorum has all the others.
    pub(crate) fn may_miss_candidate_of(&self, voter: NodeId) -> bool {
        let (old, new) = (self.committed_configuration(), self.configuration());
        let is_changing = old.voters != new.voters || !old.outgoing.is_empty();
        (old.is_voter(voter) || new.is_voter(voter)) && (is_changing || new.voters.len() >= 5)
    }

    /// Returns whether the log lacks an entry that was acknowledged in the current term. Such an
    /// entry is never removed within the term, so a late heartbeat cannot cause a false alarm.
    fn has_lost(&self, acknowledged: EntryId) -> bool {
        let differs = |term| acknowledged.term != 0 && acknowledged.term != term;
        acknowledged.index > self.commit_index
            && self.log.term_at(acknowledged.index).is_none_or(differs)
    }

    /// Repeats the request for terms. Once earlier elections have timed out, also asks the leader.
    pub(crate) fn tick_fence(&mut self) {
        let leader = self.leader();
        let Some(fence) = &mut self.fence else { return };
        let elapsed = fence.elapsed;
        fence.elapsed = elapsed.wrapping_add(1);
        if !elapsed.is_multiple_of(self.options.probe_ticks()) {
            return;
        }
        if let Some(leader) = leader
            && fence.is_mark_durable
            && fence.announced_term == self.hard_state.term
            && elapsed >= self.options.election_ticks.end
        {
            let nonce = *fence.nonce.get_or_insert_with(|| self.random.next());
            self.send_response(leader, Message::RequestReadIndex { nonce });
        }
        self.request_terms();
    }

    /// Asks the other voters for their terms. The probe claims a non-empty log, which tells an
    /// empty peer that the cluster exists. A server in term zero has no proof of that, so sends
    /// none.
    fn request_terms(&mut self) {
        if self.term() > 0 {
            self.send_probes(1, EntryId { term: 1, index: 1 }, &BTreeSet::new());
        }
    }

    /// Lifts the fence once all other founders have answered. A joining server knows of none.
    fn try_lift_fence(&mut self) {
        let Some(fence) = self.fence.as_ref().filter(|fence| fence.is_mark_durable) else { return };
        let founders = self.other_voters();
        let knows_term = founders.iter().all(|id| fence.answered.contains(id));
        if knows_term && !founders.is_empty() && !self.is_reconfigured {
            self.lift_fence();
        }
    }

    fn lift_fence(&mut self) {
        self.fence = None;
        // A new nonce makes the leader resend at once what the fence has dropped.
        self.recovering = Some(Recovering::new(self.random.next()));
        if let Some(leader) = self.leader() {
            self.request_recovery(leader);
        }
    }

    /// Sends a pre-vote without campaigning.
    pub(crate) fn send_probes(&mut self, term: Term, last: EntryId, except: &BTreeSet<NodeId>) {
        for to in self.other_voters().into_iter().filter(|id| !except.contains(id)) {
            let message = Message::RequestVote { pre: true, last, transfer: false };
            self.effects.messages.push(Envelope { from: self.id, to, term, message });
        }
    }

    /// Refuses a vote in term zero, which says nothing about this server's term or log.
    pub(crate) fn abstain(&mut self, to: NodeId, pre: bool) {
        let message = Message::RequestVoteResponse { pre, granted: false };
        self.effects.messages.push(Envelope { from: self.id, to, term: 0, message });
    }
}
