//! Commit rule: a committed entry is on the disks of a majority (§5.3), and it or a later such
//! entry is from the leader's current term (§5.4.2).

use raftkv_storage::types::{Configuration, Index, NodeId, Term};

use super::{Log, Logs, violation};
use crate::check::members::is_quorum;

impl Logs {
    /// Checks that a newly committed entry is on the disks of a quorum. `durable` has the last
    /// durable index of each server.
    pub(crate) fn is_on_disks(
        &self,
        node: NodeId,
        index: Index,
        durable: &[(NodeId, Index)],
        configuration: &Configuration,
    ) {
        let term = self.servers.get(&node).and_then(|log| log.term(index));
        let holds = |(node, durable): &&(NodeId, Index)| {
            let log = self.servers.get(node);
            let same = |log: &Log| index < log.base.index || log.term(index) == term;
            *durable >= index && (*durable == Index::MAX || log.is_some_and(same))
        };
        let copies: Vec<_> = durable.iter().filter(holds).map(|(node, _)| *node).collect();
        if !is_quorum(configuration, |id| copies.contains(&id)) {
            violation!("majority", "{node} commits {index} on {copies:?} under {configuration:?}");
        }
    }
}

impl Log {
    /// Checks that a leader advances its commit index only to an entry of its own term.
    pub(super) fn commits_of_own_term(&self, node: NodeId, commit: Index, leads: Option<Term>) {
        if let Some(own) = leads.filter(|_| self.leads == leads && commit > self.commit)
            && self.term(commit) != Some(own)
        {
            let term = self.term(commit);
            violation!("own term", "{node}, leader of {own}, commits up to {commit} of {term:?}");
        }
    }
}
