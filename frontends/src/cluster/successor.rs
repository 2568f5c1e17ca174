//! The successor: the deployment to which a resharding has moved this node's keys.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raftkv_storage::keyspace::reshard::owner;
use raftkv_storage::outcome::{Error, Unavailable};

use crate::cluster::{Cluster, Member};

#[derive(Debug, Default)]
pub struct Successor {
    /// In the order of their slots. Without a successor, no method takes a lock.
    groups: OnceLock<Mutex<Vec<Cluster>>>,
    /// Whether a resharding keeps this node from serving, before or after the switch.
    pub is_closed: AtomicBool,
}

impl Successor {
    pub fn set(&self, groups: Vec<Cluster>) {
        *self.groups.get_or_init(|| groups.clone().into()).lock() = groups.clone();
    }

    /// Returns the real reason for an error with which a resharding refuses requests.
    pub(crate) fn explain(&self, error: &Error) -> Option<&'static str> {
        (*error == Error::Unavailable(Unavailable::Busy) && self.is_closed.load(Ordering::Relaxed))
            .then_some("this deployment waits for the switch of a resharding; nothing was done")
    }

    pub(crate) fn groups(&self) -> Option<Vec<Cluster>> {
        Some(self.groups.get()?.lock().clone())
    }

    /// Returns the node to which the clients of a slot must go.
    pub(crate) fn contact(&self, slot: u16) -> Option<Member> {
        let groups = self.groups.get()?.lock();
        groups.get(owner(slot, groups.len()))?.addressed_leader().cloned()
    }
}
