//! The state that all connections of one node share.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;

use super::keyring::Keyring;
use super::ranking::Ranking;
use super::responses::lock;

/// One node's side of the network.
#[derive(Debug, Default)]
pub struct Network {
    is_isolated: AtomicBool,
    /// The peers whose links the playground has cut. Unset outside `raftkv dev`.
    cut: OnceLock<Mutex<BTreeSet<NodeId>>>,
    rankings: Mutex<SmallMap<NodeId, Ranking>>,
    /// Without a keyring, connections begin without a handshake.
    keyring: Mutex<Option<Arc<Keyring>>>,
}

impl Network {
    /// Sets the keyring for connections without TLS.
    pub fn set_keyring(&self, keyring: Arc<Keyring>) {
        *lock(&self.keyring) = Some(keyring);
    }

    pub fn keyring(&self) -> Option<Arc<Keyring>> {
        lock(&self.keyring).clone()
    }

    /// Returns whether the cluster's users require a password.
    pub fn is_closed(&self) -> bool {
        self.keyring().is_some_and(|keyring| keyring.is_closed())
    }

    /// Returns the network for calls to another cluster, whose node IDs may equal those of this
    /// one. It shares only the keyring.
    pub fn for_other_cluster(&self) -> Arc<Self> {
        Arc::new(Self { keyring: self.keyring().into(), ..Self::default() })
    }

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
