//! Vote check: a server votes once per term, and any vote or term that it has sent survives a
//! crash. After a disk loss, it acknowledges nothing to a leader that was deposed before.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_raft::{Envelope, Message};
use raftkv_storage::types::{HardState, NodeId, Term};

use super::violation;

#[derive(Debug, Default)]
pub(crate) struct Votes {
    /// The candidate for which each server has voted in each term, according to its messages.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// Votes that were lost with a disk. Their candidates may still count them.
    forgotten: Vec<((NodeId, Term), NodeId)>,
    /// The highest term in which each server has sent a vote or an acknowledgement.
    promised: BTreeMap<NodeId, Term>,
    /// The lowest term in which a server that has lost its disk may acknowledge entries.
    fences: BTreeMap<NodeId, Term>,
}

impl Votes {
    /// Returns the servers that have voted for a candidate in a term.
    pub(super) fn voters(&self, node: NodeId, term: Term) -> BTreeSet<NodeId> {
        let all = self.votes.iter().chain(self.forgotten.iter().map(|(key, vote)| (key, vote)));
        let votes = all.filter(|((_, of), vote)| *of == term && **vote == node);
        votes.map(|((voter, _), _)| *voter).collect()
    }

    /// A server's disk is replaced, so it forgets its term and its votes. `elected` is the term of
    /// the cluster's latest leader.
    pub(crate) fn loses_disk(&mut self, node: NodeId, elected: Term) {
        self.fences.insert(node, elected);
        self.promised.remove(&node);
        self.forgotten.extend(self.votes.extract_if(.., |(voter, _), _| *voter == node));
    }

    /// Checks and records an outgoing vote or acknowledgement. Other messages are ignored.
    pub(crate) fn promises(&mut self, envelope: &Envelope) {
        let (from, term) = (envelope.from, envelope.term);
        let candidate = match envelope.message {
            Message::RequestVote { pre: false, .. } => from,
            Message::RequestVoteResponse { pre: false, granted: true } => envelope.to,
            // A snapshot response with `matched` zero refuses a snapshot of an older term, so it is
            // not an acknowledgement.
            Message::AppendEntriesResponse { .. }
            | Message::InstallSnapshotResponse { matched: 1.. } => {
                if self.fences.get(&from).is_some_and(|fence| term < *fence) {
                    violation!(
                        "fence",
                        "{from} lost its disk, and helps the deposed leader of {term}"
                    );
                }
                self.note_term(from, term);
                return;
            }
            _ => return,
        };
        self.note_term(from, term);
        let vote = *self.votes.entry((from, term)).or_insert(candidate);
        if vote != candidate {
            violation!("one vote", "{from} votes for {vote} and {candidate} in term {term}");
        }
    }

    fn note_term(&mut self, node: NodeId, term: Term) {
        let promised = self.promised.entry(node).or_default();
        *promised = term.max(*promised);
    }

    /// Checks that a restarted server has recovered the term and the vote that it has sent.
    pub(crate) fn recovers(&self, node: NodeId, hard_state: &HardState) {
        let promised = self.promised.get(&node).copied().unwrap_or_default();
        if hard_state.term < promised {
            let term = hard_state.term;
            violation!(
                "vote durability",
                "{node} restarted in term {term} after sending {promised}"
            );
        }
        let vote = self.votes.get(&(node, hard_state.term));
        if let Some(vote) = vote
            && hard_state.vote != Some(*vote)
        {
            let (term, now) = (hard_state.term, hard_state.vote);
            violation!("vote durability", "{node} voted for {vote} in {term}, now says {now:?}");
        }
    }
}
