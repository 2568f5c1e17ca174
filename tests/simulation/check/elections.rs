//! Election Safety (Figure 3): one leader in a term, with the votes of a majority.

use std::collections::BTreeMap;

use raftkv_storage::types::{Configuration, NodeId, Term};

use super::members::is_quorum;
use super::violation;
use super::votes::Votes;

#[derive(Debug, Default)]
pub(crate) struct Elections {
    leaders: BTreeMap<Term, NodeId>,
}

impl Elections {
    pub(crate) fn leader(&self, term: Term) -> Option<NodeId> {
        self.leaders.get(&term).copied()
    }

    /// Returns the highest term that has had a leader.
    pub(crate) fn last_term(&self) -> Term {
        self.leaders.keys().next_back().copied().unwrap_or(0)
    }

    /// Checks a leader: it must be a voter, have a quorum of votes, and be the only one of its
    /// term.
    pub(crate) fn leads(
        &mut self,
        node: NodeId,
        term: Term,
        votes: &Votes,
        configuration: &Configuration,
    ) {
        if !configuration.is_voter(node) {
            violation!("members", "{node} leads {term}, but is no voter of {configuration:?}");
        }
        if !self.leaders.contains_key(&term) {
            let voters = votes.voters(node, term);
            if !is_quorum(configuration, |id| voters.contains(&id)) {
                violation!("majority", "{voters:?} elect {node} in {term} under {configuration:?}");
            }
        }
        let leader = *self.leaders.entry(term).or_insert(node);
        if leader != node {
            violation!("election safety", "{leader} and {node} lead in term {term}");
        }
    }
}
