//! Bootstrap: a server with an empty disk decides whether its cluster is new
//! (`docs/internals/disk-loss.md`).
//!
//! A server in term zero may be new, or may have lost its disk. It probes the other voters with a
//! pre-vote for an empty log in the highest term, which only a server with an empty log grants.
//!
//! - Any sign of a log or a leader: the cluster is established, and the server recovers.
//! - All other voters are empty: no acknowledged entry exists, so none was lost.
//! - A majority is empty and the rest stay silent for a grace period: it may found the cluster.
//!   This is unsafe if the silent ones hold the only data, and [`Founding::needs_all`] forbids it.
//!
//! With `needs_all`, no second cluster is founded while a voter has data. A first leader needs the
//! votes of a majority. One of them has acknowledged any committed entry, so it has lost its disk
//! since. It votes only after it has then seen every other voter empty.
//!
//! Even if all logs are empty, the server may have voted or led before it lost its disk, and those
//! messages may still arrive. So a peer that has a term grants no probe. It reports its empty log
//! by its own pre-votes, which show its term, and the server casts no vote up to that term. The
//! term of a peer that stays silent is as unknown as its log.
//!
//! Invariant: the server stays in term zero until it has decided. A stored term without the
//! recovery mark therefore identifies a founder, which keeps its vote even if it has no entry yet.

use std::collections::BTreeSet;

use crate::membership::quorum::quorum_reached;
use crate::message::{Envelope, Message};
use crate::status::events::Refusal;
use crate::{EntryId, NodeId, Raft, Term};

/// The term of a probe: so high that the answer depends on the peer's log, not on its term.
const PROBE_TERM: Term = Term::MAX;

/// Returns whether a pre-vote is a probe of this file or of `disk_loss.rs`, and not a campaign. A
/// campaign for term 1 comes from an empty log.
pub(crate) fn is_probe(term: Term, last: EntryId) -> bool {
    term == PROBE_TERM || (term == 1 && last.index > 0)
}
/// How long silent voters are waited for, in maximum election timeouts.
const GRACE_TIMEOUTS: u32 = 2;

/// The state of a server that does not know yet whether its cluster is new.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Bootstrap {
    /// Peers that have had an empty log at some time since this server started.
    empty: BTreeSet<NodeId>,
    /// The highest term that one of those peers had then.
    used_term: Term,
    elapsed: u32,
}

/// The caller's conditions for founding a cluster.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Founding {
    /// Every other voter must be empty, however long that takes to learn.
    pub needs_all: bool,
    /// The server does not decide yet, and tells no peer that it is empty.
    pub is_held: bool,
}

impl Raft {
    /// Sets the conditions under which this server, while it is empty, founds a cluster.
    pub fn set_founding(&mut self, founding: Founding) {
        self.founding = founding;
    }

    /// Returns whether this server has neither helped to bootstrap a cluster nor discovered one.
    pub fn is_blank(&self) -> bool {
        self.term() == 0 && !self.is_recovering()
    }

    /// Records that the cluster exists, as learnt outside Raft. A blank server begins recovery.
    pub fn note_established(&mut self) {
        if self.is_blank() {
            self.become_follower(0);
            self.begin_recovery();
        }
    }

    /// Returns the voters that must still report an empty log under [`Founding::needs_all`].
    pub fn awaited_founders(&self) -> Vec<NodeId> {
        let Some(bootstrap) = self.bootstrap.as_ref().filter(|_| self.founding.needs_all) else {
            return Vec::new();
        };
        self.other_voters().into_iter().filter(|id| !bootstrap.empty.contains(id)).collect()
    }

    fn is_founding_held(&self) -> bool {
        self.founding.is_held && self.is_blank()
    }

    /// Returns whether this server must stay out of elections because the cluster may exist.
    pub(crate) fn awaits_bootstrap(&self) -> bool {
        let is_undecided = |bootstrap: &Bootstrap| {
            let is_empty = |id| id == self.id || bootstrap.empty.contains(&id);
            self.founding.needs_all
                || bootstrap.elapsed
                    < self.options.election_ticks.end.saturating_mul(GRACE_TIMEOUTS)
                || !quorum_reached(self.configuration(), is_empty)
        };
        self.is_founding_held() || self.bootstrap.as_ref().is_some_and(is_undecided)
    }

    /// Probes the voters that have not answered.
    pub(crate) fn tick_bootstrap(&mut self) {
        let is_held = self.is_founding_held();
        let Some(bootstrap) = self.bootstrap.as_mut().filter(|_| !is_held) else { return };
        let is_due = bootstrap.elapsed.is_multiple_of(self.options.probe_ticks());
        bootstrap.elapsed = bootstrap.elapsed.wrapping_add(1);
        if is_due {
            let answered = bootstrap.empty.clone();
            self.send_probes(PROBE_TERM, EntryId::default(), &answered);
        }
        self.end_bootstrap();
    }

    /// Learns from a message whether the cluster exists. Returns whether the message is consumed.
    pub(crate) fn step_bootstrap(&mut self, from: NodeId, term: Term, message: &Message) -> bool {
        let Some(bootstrap) = self.bootstrap.as_ref().filter(|_| term > 0) else { return false };
        match *message {
            // Even an uncommitted entry counts: its holder may only have missed the commit.
            Message::RequestVote { last, .. } if last.index > 0 => {
                self.become_follower(last.term.min(term));
                self.begin_recovery();
            }
            Message::RequestVote { pre: true, .. }
            | Message::RequestVoteResponse { pre: true, granted: true }
                if term == PROBE_TERM =>
            {
                self.note_empty(from, 0)
            }
            Message::RequestVote { pre: true, .. } => self.note_empty(from, term - 1),
            // This may answer a pre-vote that the server sent with the log that it has lost.
            Message::RequestVoteResponse { pre: true, granted: true } => {}
            Message::RequestVote { pre: false, .. } if self.awaits_bootstrap() => {
                self.note_refusal(from, false, Refusal::Bootstrapping);
                self.abstain(from, false);
                return true;
            }
            Message::RequestVote { pre: false, .. } => self.become_founder(),
            // An empty peer of the previous release refuses a pre-vote for a term it has reached.
            Message::RequestVoteResponse { .. } if bootstrap.empty.contains(&from) => return true,
            // A refused probe, or a message from or to a leader.
            _ => {
                self.become_follower(term);
                self.begin_recovery();
            }
        }
        false
    }

    fn note_empty(&mut self, peer: NodeId, term: Term) {
        let Some(bootstrap) = &mut self.bootstrap else { return };
        bootstrap.empty.insert(peer);
        bootstrap.used_term = bootstrap.used_term.max(term);
        self.end_bootstrap();
    }

    /// Decides that the cluster is new, if all other voters are empty.
    fn end_bootstrap(&mut self) {
        let (voters, is_held) = (self.other_voters(), self.is_founding_held());
        let is_new = |it: &Bootstrap| !is_held && voters.iter().all(|id| it.empty.contains(id));
        if self.bootstrap.as_ref().is_some_and(is_new) {
            self.become_founder();
        }
    }

    /// Ends the bootstrap, if one is running, and uses up the votes of the terms that have begun.
    pub(crate) fn become_founder(&mut self) {
        if let Some(Bootstrap { used_term: term @ 1.., .. }) = self.bootstrap.take() {
            self.become_follower(term);
            // A vote for itself, without a campaign, elects nobody and prevents a second vote.
            self.hard_state.vote = Some(self.id);
        }
    }

    /// Answers a pre-vote from a server in term zero if this server knows of no cluster either: an
    /// ordinary refusal would be taken as proof of one. Returns whether it has answered.
    pub(crate) fn answer_bootstrap(&mut self, from: NodeId, term: Term, last: EntryId) -> bool {
        let is_from_empty = last.index == 0 && (term == 1 || term == PROBE_TERM);
        let is_empty = self.log.last().index == 0 && !self.is_recovering();
        if !is_from_empty || !is_empty || self.has_live_leader() {
            return false;
        }
        // A grant would hide this server's term, in which the sender may have voted or led.
        let has_term = self.term() > 0;
        let waits = self.is_founding_held() || (term != PROBE_TERM && self.awaits_bootstrap());
        if has_term || waits {
            if term != PROBE_TERM {
                let reason =
                    if has_term { Refusal::StaleTerm(term) } else { Refusal::Bootstrapping };
                self.note_refusal(from, true, reason);
            }
            self.abstain(from, true);
        } else {
            let message = Message::RequestVoteResponse { pre: true, granted: true };
            self.effects.messages.push(Envelope { from: self.id, to: from, term, message });
        }
        true
    }
}
