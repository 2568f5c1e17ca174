//! The I/O of the timeline's guard: polls the nodes that it awaits, and stores its state.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_replica::Replica;
use raftkv_storage::types::{ClusterId, NodeId};
use tokio::sync::watch;

use crate::disk::markers::MarkerState;
use crate::peers::address_book::Route;
use crate::peers::contacts::{Caller, Contacts};
use crate::shared::NodeShared;

#[derive(Debug)]
pub(crate) struct NamedPeers {
    /// The addresses in `--grpc-peers`.
    addresses: BTreeMap<NodeId, String>,
    /// The other address of each peer that may have moved.
    fallbacks: BTreeMap<NodeId, String>,
    /// The peers that are being polled at their fallback.
    switched: BTreeSet<NodeId>,
    marks: watch::Sender<MarkerState>,
}

impl NamedPeers {
    pub(crate) fn new(
        addresses: BTreeMap<NodeId, String>,
        fallbacks: BTreeMap<NodeId, String>,
        marks: watch::Sender<MarkerState>,
    ) -> Self {
        Self { addresses, fallbacks, switched: BTreeSet::new(), marks }
    }

    /// Sets the address to try if a peer does not answer at the one in the flags. Returns false if
    /// the flags do not name that peer.
    pub(super) fn set_fallback(&mut self, peer: NodeId, address: &str) -> bool {
        let is_named = self.addresses.contains_key(&peer);
        if is_named {
            self.fallbacks.insert(peer, address.to_owned());
        }
        is_named
    }

    fn address(&self, peer: &NodeId) -> Option<&String> {
        if self.switched.contains(peer) { &self.fallbacks } else { &self.addresses }.get(peer)
    }

    /// Switches to the peer's other address, if it has one.
    pub(super) fn note_failed_poll(&mut self, peer: NodeId, address: &str) {
        if self.address(&peer).is_some_and(|it| it == address)
            && self.fallbacks.contains_key(&peer)
            && !self.switched.remove(&peer)
        {
            self.switched.insert(peer);
        }
    }

    pub(super) fn tick(&self, replica: &Replica, cluster: Option<ClusterId>, shared: &NodeShared) {
        let guard = &replica.timeline().guard;
        if !guard.awaited().is_empty() || !shared.awaited.borrow().routes.is_empty() {
            let contacts = self.contacts(replica, shared);
            shared.awaited.send_if_modified(|known| std::mem::replace(known, contacts) != *known);
        }
        let marks = MarkerState {
            cluster,
            diverged_at: replica.diverged_at(),
            guard: guard.stored(),
            version_floor: replica.timeline().version_floor,
        };
        self.marks.send_if_modified(|stored| std::mem::replace(stored, marks) != marks);
    }

    fn contacts(&self, replica: &Replica, shared: &NodeShared) -> Contacts {
        let route = |at: &String| Route { current: at.clone(), probe: at.clone() };
        let former = |id: &NodeId| Some(&replica.roster().former(*id)?.addresses.grpc);
        let caller = |id: &NodeId| replica.timeline().guard.caller_address(*id);
        let address = |id| Some((id, former(id).or(caller(id)).or(self.address(id))?));
        let awaited = replica.timeline().guard.awaited().iter().filter_map(address);
        // A poll from a reconfigured cluster would tell the recipient that it is a member.
        let caller = shared.contacts.borrow().caller.clone();
        let caller = caller.map(|own| Caller { is_reconfigured: false, ..own });
        let routes = awaited.map(|(id, at)| (*id, route(at))).collect();
        Contacts { caller, routes, ..Contacts::default() }
    }
}
