//! Monotonicity check: a server's term never decreases, and its commit and applied indexes never
//! decrease between restarts.

use std::collections::BTreeMap;

use raftkv_storage::types::{Index, NodeId, Term};

use super::violation;

#[derive(Debug, Default)]
pub(crate) struct Progress {
    known: BTreeMap<NodeId, (Term, Index, Index)>,
}

impl Progress {
    /// Checks a server's term and indexes after a turn.
    pub(crate) fn is_at(&mut self, node: NodeId, term: Term, commit: Index, applied: Index) {
        let known = self.known.entry(node).or_default();
        let now = (term, commit, applied);
        if term < known.0 || commit < known.1 || applied < known.2 {
            violation!(
                "monotone",
                "{node} was at {known:?} (term, commit, applied), is at {now:?}"
            );
        }
        if applied > commit {
            violation!("monotone", "{node} has applied {applied} and committed only {commit}");
        }
        *known = now;
    }

    /// Forgets a server that restarts, because it may have to learn the commit index again.
    pub(crate) fn restarts(&mut self, node: NodeId) {
        self.known.remove(&node);
    }
}
