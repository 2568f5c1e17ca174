//! Read index check: a read sees every entry that was committed when it arrived (thesis §6.4).
//!
//! Unlike the linearizability check, this notices a stale read even if its keys have not changed.

use raftkv_storage::types::{Index, NodeId};

use super::violation;

/// Checks a read that arrived at commit index `committed` and was served at `applied`.
pub(crate) fn check_read_index(node: NodeId, committed: Index, applied: Index) {
    if applied < committed {
        violation!("read index", "{node} reads at {applied}, but {committed} was committed");
    }
}
