//! The shard map: this node's shard, whether it may serve it, and the last known group of each
//! other shard. The groups are hints for redirects, and no request for a local key reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use raftkv_storage::health::{NotReady, Problem};
use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
pub use raftkv_storage::outcome::ShardRefusal as Refusal;
use raftkv_storage::types::NodeId;
use tokio::sync::watch;

use super::sites::Sites;
use crate::cluster::Cluster;

/// The Raft group that owns a shard, as one of its nodes has described it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub record: ShardRecord,
    /// The view of the describing node, which `cluster.node` names. While no node of the group
    /// answers, there is no `leader` and no member is `live`.
    pub cluster: Cluster,
    /// The members' gRPC addresses.
    pub grpc: BTreeMap<NodeId, String>,
    pub sites: Sites,
    /// The members that run, but cannot serve reads.
    pub unfit: BTreeSet<NodeId>,
}

/// The owners by shard number. A shard is missing until this node has learnt of its owner.
pub type Groups = BTreeMap<u16, Arc<Group>>;

/// The shard map of one node.
#[derive(Debug)]
pub struct Shards {
    pub own: Shard,
    /// Each shard's group. For this node's group, `Store::cluster` is more recent.
    pub groups: watch::Sender<Groups>,
    /// While this node has no leader: each reachable shard's report about this node's group.
    pub reports_of_own: watch::Sender<Groups>,
    first_slot: u16,
    /// The number of the shard's slots, or zero while there is a refusal.
    served_slots: AtomicU16,
    refusal: watch::Sender<Option<Refusal>>,
}

impl Shards {
    /// Creates the map of a node that does not serve yet.
    #[must_use]
    pub fn new(own: Shard) -> Self {
        let refusal = Refusal::Waiting("the node is loading its shard".into());
        Self {
            own,
            groups: watch::Sender::default(),
            reports_of_own: watch::Sender::default(),
            first_slot: *own.slots().start(),
            served_slots: 0.into(),
            refusal: watch::Sender::new(Some(refusal)),
        }
    }

    #[must_use]
    pub fn group(&self, index: u16) -> Option<Arc<Group>> {
        self.groups.borrow().get(&index).cloned()
    }

    /// Returns whether the node owns a slot and has no refusal.
    #[inline(always)]
    pub(crate) fn serves(&self, slot: u16) -> bool {
        slot.wrapping_sub(self.first_slot) < self.served_slots.load(Ordering::Relaxed)
    }

    pub(crate) fn owns(&self, slot: u16) -> bool {
        self.own.owner(slot) == self.own
    }

    /// Returns the other shard that has a node, if any.
    #[must_use]
    pub fn other_shard_of(&self, id: NodeId) -> Option<Shard> {
        let groups = self.groups.borrow();
        let hosts = groups.values().filter(|group| group.cluster.member(id).is_some());
        hosts.map(|group| group.record.shard).find(|shard| *shard != self.own)
    }

    /// Returns whether there is no [refusal](Shards::refusal), without a lock.
    #[inline]
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.served_slots.load(Ordering::Relaxed) > 0
    }

    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        self.refusal.borrow().clone()
    }

    #[must_use]
    pub fn watch_refusal(&self) -> watch::Receiver<Option<Refusal>> {
        self.refusal.subscribe()
    }

    /// Returns why the node cannot serve or redirect every slot.
    #[must_use]
    pub fn not_ready(&self) -> Option<NotReady> {
        let (message, detail) = match self.refusal() {
            Some(Refusal::Conflict(reason)) => {
                return Some(NotReady::new("shard_conflict", reason));
            }
            Some(Refusal::Waiting(reason)) => (reason, ""),
            None => {
                let groups = self.groups.borrow();
                let unknown = self.own.all().find(|it| !groups.contains_key(&it.index()))?;
                let message = format!(
                    "this node knows no owner of {unknown} yet, although its own slots accept \
                     commands; see /readyz of that shard, and check --shard-peers"
                );
                (message, Problem::OWNER_UNKNOWN)
            }
        };
        let mut reason = NotReady::new("awaiting_shards", message);
        reason.detail = detail;
        Some(reason)
    }

    pub fn set_refusal(&self, refusal: Option<Refusal>) {
        let served = if refusal.is_none() { self.own.slots().len() as u16 } else { 0 };
        self.refusal.send_modify(|stored| {
            self.served_slots.store(served, Ordering::Relaxed);
            *stored = refusal;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_serves_exactly_its_slots_unless_it_refuses() {
        for shards in Shard::new(0, 7).unwrap().all().map(Shards::new) {
            assert!(!(0..16_384).any(|slot| shards.serves(slot)));
            shards.set_refusal(None);
            assert!((0..16_384).all(|slot| shards.serves(slot) == shards.owns(slot)));
        }
    }
}
