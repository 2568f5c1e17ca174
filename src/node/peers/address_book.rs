//! Address book: decides at which addresses each peer is reached. It does no I/O.
//!
//! | Source | Use |
//! |---|---|
//! | Peer flag | Replaces the logged address while that is unknown or still the founding one |
//! | Roster | In all other cases. The gRPC flag then remains a fallback |
//! | Hint, from any member's polls | A fallback if it differs from the logged address |
//! | The route before the logged address changed | A fallback, in case the new address is wrong |
//! | The old cluster's roster, until a restored node serves | A fallback |
//! | A poll, while one of the two nodes awaits the other after a restore | Replaces that fallback |
//!
//! A flag may name a proxy, so the address that it replaces is never tried. Fallbacks are probed
//! only while the current route fails, and one becomes the route only after the right node has
//! answered there. Two processes with one id therefore cannot make a route flap.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::members::{Addresses, MEMBERS_MAX, MemberRecord, Roster};
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;

/// Hints are also kept for nodes that a lagging log does not list yet.
pub(super) const HINTS_MAX: usize = 2 * MEMBERS_MAX;

/// The gRPC addresses in use for one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// The destination of all traffic except polls.
    pub(crate) current: String,
    /// The destination of the next poll.
    pub(crate) probe: String,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Answer<'a> {
    /// The peer has shown its node id and this cluster's id, and advertises these addresses.
    Verified(&'a Addresses),
    /// It may be the peer, but one side has no cluster id yet.
    Plausible(&'a Addresses),
    Failed,
}

#[derive(Debug, Default)]
struct PeerAddresses {
    record: MemberRecord,
    flags: Addresses,
    reported: Addresses,
    /// Whether the last poll of the current route was answered.
    is_reachable: bool,
    route: Route,
    /// The last address at which it was verified.
    last_verified: String,
    /// Its address in the cluster from which this node was restored, or the one from which it has
    /// called during a restore.
    restored: String,
}

impl PeerAddresses {
    fn assigned(&self) -> Addresses {
        let choose = |field: fn(&Addresses) -> &String| {
            let (flag, logged) = (field(&self.flags), field(&self.record.addresses));
            let has_moved = !logged.is_empty() && logged != field(&self.record.founding);
            if has_moved || flag.is_empty() { logged.clone() } else { flag.clone() }
        };
        Addresses {
            grpc: choose(|at| &at.grpc),
            http: choose(|at| &at.http),
            resp: choose(|at| &at.resp),
        }
    }

    /// Advances the probe through the route and its fallbacks, in cyclic order.
    fn probe_next(&mut self, hint: Option<&String>) {
        let logged = &self.record.addresses.grpc;
        let is_flag_exclusive = logged.is_empty() && !self.flags.grpc.is_empty();
        let hint = hint.filter(|hint| *hint != logged && !is_flag_exclusive);
        let known =
            [&self.route.current, &self.assigned().grpc, &self.flags.grpc, &self.last_verified];
        let candidates = known
            .into_iter()
            .chain([&self.restored])
            .chain(hint)
            .filter(|address| !address.is_empty());
        let next = candidates.min_by_key(|address| (**address <= self.route.probe, *address));
        self.route.probe = next.cloned().unwrap_or_default();
    }

    fn set_route(&mut self, address: &str) {
        self.route = Route { current: address.to_owned(), probe: address.to_owned() };
    }
}

#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    flags: BTreeMap<NodeId, Addresses>,
    hints: BTreeMap<NodeId, Addresses>,
    restored: BTreeMap<NodeId, String>,
    peers: SmallMap<NodeId, PeerAddresses>,
    has_changed: bool,
}

impl AddressBook {
    pub(crate) fn new(flags: BTreeMap<NodeId, Addresses>) -> Self {
        Self { flags, ..Self::default() }
    }

    /// Adds the gRPC addresses in the cluster from which this node was restored.
    pub(crate) fn with_fallbacks(self, restored: BTreeMap<NodeId, String>) -> Self {
        Self { restored, ..self }
    }

    /// Replaces one of the addresses of [`AddressBook::with_fallbacks`].
    pub(crate) fn set_fallback(&mut self, id: NodeId, address: &str) {
        self.restored.insert(id, address.to_owned());
        if let Some(peer) = self.peers.get_mut(&id) {
            address.clone_into(&mut peer.restored);
        }
    }

    /// Sets the peers and their logged addresses. A newly assigned address becomes the route.
    pub(crate) fn set_peers(&mut self, ids: &BTreeSet<NodeId>, roster: &Roster) {
        self.peers.retain(|id, _| ids.contains(id));
        for id in ids {
            let peer = self.peers.get_or_insert_with(*id, PeerAddresses::default);
            let before = peer.assigned().grpc;
            peer.flags = self.flags.get(id).cloned().unwrap_or_default();
            peer.restored = self.restored.get(id).cloned().unwrap_or_default();
            peer.record = roster.members.get(id).cloned().unwrap_or_default();
            let assigned = peer.assigned().grpc;
            if assigned != before {
                peer.set_route(&assigned);
            }
            self.fill_route(*id);
        }
        self.has_changed = true;
    }

    /// Records the addresses that a node of this cluster claims to have.
    pub(crate) fn add_hint(&mut self, id: NodeId, addresses: Addresses) {
        if self.hints.get(&id) == Some(&addresses) {
            return;
        }
        if self.hints.len() >= HINTS_MAX {
            self.hints.retain(|id, _| self.peers.contains_key(id));
        }
        self.hints.insert(id, addresses);
        self.fill_route(id);
        self.has_changed |= self.peers.contains_key(&id);
    }

    /// Uses the hint of a peer that has no other address.
    fn fill_route(&mut self, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.route.current.is_empty())
            && let Some(hint) = self.hints.get(&id)
        {
            peer.set_route(&hint.grpc);
        }
    }

    /// Records the result of a poll. Returns whether it counts as an answer from the peer.
    pub(crate) fn record_poll(&mut self, id: NodeId, address: &str, answer: Answer<'_>) -> bool {
        let Some(peer) = self.peers.get_mut(&id) else { return false };
        let before = peer.route.clone();
        let accepted = match answer {
            Answer::Verified(at) | Answer::Plausible(at) if address == before.current => Some(at),
            Answer::Verified(at) if address == before.probe => Some(at),
            // A node that has dropped its restored data has no cluster id with which to verify.
            Answer::Plausible(at) if address == peer.restored => Some(at),
            _ => None,
        };
        if accepted.is_some() || address == before.current {
            peer.is_reachable = accepted.is_some();
        }
        if let Some(reported) = accepted {
            if matches!(answer, Answer::Verified(_)) {
                address.clone_into(&mut peer.last_verified);
            }
            self.has_changed |= peer.reported != *reported;
            peer.reported.clone_from(reported);
            peer.set_route(address);
        } else if address == before.probe {
            peer.probe_next(self.hints.get(&id).map(|hint| &hint.grpc));
        }
        self.has_changed |= peer.route != before;
        accepted.is_some()
    }

    /// Returns the reachable peers whose advertised gRPC address is not in the log. The leader may
    /// have no other way to learn of it.
    pub(crate) fn unlogged(&self) -> impl Iterator<Item = (NodeId, Addresses)> {
        let is_unlogged = |peer: &PeerAddresses| {
            let advertised = &peer.reported.grpc;
            peer.is_reachable && !advertised.is_empty() && *advertised != peer.record.addresses.grpc
        };
        let peers = self.peers.iter().filter(move |(_, peer)| is_unlogged(peer));
        peers.map(|(id, peer)| (*id, peer.reported.clone()))
    }

    /// Returns whether routes or addresses may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(crate) fn routes(&self) -> SmallMap<NodeId, Route> {
        let routed = self.peers.iter().filter(|(_, peer)| !peer.route.current.is_empty());
        routed.map(|(id, peer)| (*id, peer.route.clone())).collect()
    }

    /// Returns each peer's route and client addresses. Unknown ones are empty.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (NodeId, Addresses)> {
        self.peers.iter().map(|(id, peer)| {
            let hint = self.hints.get(id).cloned().unwrap_or_default();
            let known = peer.assigned().or(&peer.reported).or(&hint);
            (*id, Addresses { grpc: peer.route.current.clone(), ..known })
        })
    }
}
