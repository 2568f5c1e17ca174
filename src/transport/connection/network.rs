//! The state that all connections of one node share.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;

use super::ranking::Ranking;
use super::responses::lock;

/// One node's side of the network.
#[derive(Debug, Default)]
pub struct Network {
    is_isolated: AtomicBool,
    /// The peers whose links the playground has cut. Unset outside `raftkv dev`.
    cut: OnceLock<Mutex<BTreeSet<NodeId>>>,
    rankings: Mutex<SmallMap<NodeId, Ranking>>,
}

impl Network {
    /// Simulates a partition for the playground: drops Raft messages and reports, in both
    /// directions.
    pub fn set_isolated(&self, is_isolated: bool) {
        self.is_isolated.store(is_isolated, Ordering::Relaxed);
    }

    pub fn is_isolated(&self) -> bool {
        self.is_isolated.load(Ordering::Relaxed)
    }

    /// Like [`Network::set_isolated`], for the links to exactly these peers.
    pub fn set_cut(&self, peers: BTreeSet<NodeId>) {
        *lock(self.cut.get_or_init(Mutex::default)) = peers;
    }

    /// Returns whether the playground drops the traffic to and from a peer.
    pub fn is_cut(&self, peer: NodeId) -> bool {
        self.is_isolated() || self.cut.get().is_some_and(|cut| lock(cut).contains(&peer))
    }

    pub(crate) fn record_answer(&self, peer: NodeId, address: IpAddr, is_peer: bool) {
        lock(&self.rankings).get_or_insert_with(peer, Ranking::default).record(address, is_peer);
    }

    /// Sorts the addresses of `peer`, best first.
    pub(crate) fn sort_addresses(&self, peer: NodeId, addresses: &mut [SocketAddr]) {
        if let Some(ranking) = lock(&self.rankings).get(&peer) {
            ranking.sort(addresses);
        }
    }

    /// Forgets the addresses of a peer that is no longer polled.
    pub fn forget(&self, peer: NodeId) {
        lock(&self.rankings).remove(&peer);
    }
}
