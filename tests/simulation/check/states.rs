//! State check: at the same index, all servers have the same keyspace digest.
//!
//! A digest reads every key, so states are sampled: every eighth index, each snapshot taken or
//! restored, and the final state. A divergence lasts until it is overwritten, and clients move to
//! new keys every few seconds, so sampling rarely misses one.

use std::collections::BTreeMap;

use raftkv_storage::types::{Index, NodeId};

use super::violation;

#[derive(Debug, Default)]
pub(crate) struct States {
    states: BTreeMap<Index, (NodeId, u128)>,
}

impl States {
    /// Returns whether the states at an index are compared.
    pub(crate) fn looks_at(applied: Index) -> bool {
        applied.is_multiple_of(8)
    }

    /// Checks a server's keyspace digest against the first one recorded for the same index.
    pub(crate) fn has(&mut self, node: NodeId, applied: Index, digest: u128) {
        let (other, known) = self.states.entry(applied).or_insert((node, digest));
        if *known != digest {
            violation!("equal states", "at {applied} {node} has {digest:x}, {other} has {known:x}");
        }
    }
}
