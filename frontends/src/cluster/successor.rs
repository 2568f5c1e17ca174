//! The successor: the deployment to which a resharding has moved this node's keys.

use std::sync::OnceLock;

use parking_lot::Mutex;
use raftkv_storage::keyspace::reshard::owner;

use crate::cluster::{Cluster, Member};

/// The successor's groups in the order of their slots. Without one, no method takes a lock.
#[derive(Debug, Default)]
pub struct Successor(OnceLock<Mutex<Vec<Cluster>>>);

impl Successor {
    pub fn set(&self, groups: Vec<Cluster>) {
        *self.0.get_or_init(|| groups.clone().into()).lock() = groups.clone();
    }

    pub(crate) fn groups(&self) -> Option<Vec<Cluster>> {
        Some(self.0.get()?.lock().clone())
    }

    /// Returns the node to which the clients of a slot must go.
    pub(crate) fn contact(&self, slot: u16) -> Option<Member> {
        let groups = self.0.get()?.lock();
        groups.get(owner(slot, groups.len()))?.addressed_leader().cloned()
    }
}
