//! Leader Completeness (Figure 3): an entry that is committed in a term is in the logs of the
//! leaders of all later terms.

use std::collections::BTreeMap;

use raftkv_storage::types::{EntryId, Index, NodeId, Term};

use super::{Log, violation};

impl Log {
    /// Checks that a new leader's log has the last committed entry. By Log Matching, it then has
    /// all earlier ones.
    pub(super) fn is_complete(&self, node: NodeId, term: Term, committed: &BTreeMap<Index, Term>) {
        let Some((index, of)) = committed.last_key_value() else { return };
        let has = *index < self.base.index || self.term(*index) == Some(*of);
        // A stale leader need not have the entries of later terms.
        if !has && *of <= term {
            let (last, id) = (self.last(), EntryId { term: *of, index: *index });
            violation!("leader completeness", "{node} leads {term} up to {last} without {id}");
        }
    }
}
