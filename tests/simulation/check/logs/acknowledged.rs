//! Durability check: every acknowledged write is committed, and is on every server at the end. A
//! final read adds its effect to the history for the linearizability check.

use raftkv_storage::types::{Index, NodeId};

use super::{Logs, violation};

impl Logs {
    /// Checks that `applied`, at which a server acknowledges a write, is a committed index.
    pub(crate) fn acknowledges(&mut self, node: NodeId, applied: Index) {
        self.acknowledged = self.acknowledged.max(applied);
        if !self.committed.contains_key(&applied) {
            violation!("acknowledged", "{node} acknowledges at {applied}, which is not committed");
        }
    }

    /// Checks that a server's final applied index covers every acknowledged write.
    pub(crate) fn ends(&self, node: NodeId, applied: Index) {
        if applied < self.acknowledged {
            let acknowledged = self.acknowledged;
            violation!("acknowledged", "{node} ends at {applied}; {acknowledged} was acknowledged");
        }
    }
}
