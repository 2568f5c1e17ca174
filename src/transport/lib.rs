//! Raft transport over gRPC: one ordered, lossy stream to each peer.
//!
//! [`Transport::send`] never blocks and never fails. A message that cannot be sent now is dropped,
//! and Raft retransmits it. A peer that is down, slow or faulty therefore cannot stall this node.
//!
//! | Raft message | gRPC call |
//! |---|---|
//! | RequestVote and its response | One `RequestVote` call each, with a deadline |
//! | AppendEntries, Heartbeat | One long-lived `AppendEntries` stream; large entries are split |
//! | Their responses | The same stream in reverse, as Raft releases them |
//! | InstallSnapshot and its response | A resumable call on a separate connection |

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

pub mod connection;
mod events;
pub mod forward;
pub mod peer;
pub mod service;
mod shared;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use raftkv_storage::fs::Place;
use raftkv_storage::members::{Incarnation, Roster};
use raftkv_storage::types::{ClusterId, NodeId, SnapshotMeta};
use raftkv_support::resolver;
use raftkv_tls::node::NodeTls;
use tokio::sync::{Notify, mpsc, watch};
use tonic::transport::Endpoint;
use tracing::info;

use connection::empty_reports::EmptyReports;
use connection::network::Network;
use connection::responses::Responses;
pub use connection::timeouts::Timeouts;
pub use events::Inbound;
use peer::Peer;
use raftkv_raft::{Envelope, Message};
use raftkv_replica::persist::DisklessSnapshot;
pub use raftkv_replica::persist::ReceivedSnapshot;
use raftkv_types::small_map::SmallMap;
use shared::TransportState;
use wire::{Header, Outgoing};

/// A handle on the connections to all peers.
#[derive(Clone, Debug)]
pub struct Transport {
    shared: Arc<TransportState>,
    peers: Arc<SmallMap<NodeId, Peer>>,
}

impl Transport {
    /// Creates the connections to `peers`, without waiting for any. Received messages
    /// go to `inbound`. Must be called within a runtime.
    #[must_use]
    pub fn new(
        node: NodeId,
        cluster: Option<ClusterId>,
        peers: BTreeMap<NodeId, Endpoint>,
        snapshot_dir: Place,
        message_bytes_max: usize,
        inbound: mpsc::Sender<Inbound>,
        timeouts: Timeouts,
    ) -> Self {
        let shared = Arc::new(TransportState {
            node,
            cluster: RwLock::new(cluster),
            incarnation: AtomicU32::new(0),
            incarnations: RwLock::default(),
            silent: RwLock::default(),
            peers: RwLock::new(peers.clone()),
            has_changing_peers: AtomicBool::new(false),
            stop_snapshots: Notify::new(),
            inbound,
            responses: Responses::default(),
            empty_reports: EmptyReports::default(),
            snapshot_dir,
            message_bytes_max,
            runtime: tokio::runtime::Handle::current(),
            timeouts,
            tls: OnceLock::new(),
            network: OnceLock::new(),
            log_bytes: AtomicUsize::new(0),
            log_floor: AtomicU64::new(0),
            log_retention_bytes: AtomicUsize::new(0),
            has_quorum: AtomicBool::new(false),
            is_memory_short: watch::Sender::new(false),
            snapshot: Mutex::new(None),
        });
        let start = |(id, endpoint)| (id, Peer::start(id, endpoint, &shared));
        Self { peers: Arc::new(peers.into_iter().map(start).collect()), shared }
    }

    /// Shares the node's network state with this transport. It must precede the first peer.
    pub fn set_network(&self, network: Arc<Network>) {
        assert!(self.shared.network.set(network).is_ok(), "the transport already has a network");
    }

    /// Makes connections use TLS. It must precede the first peer.
    pub fn set_tls(&self, tls: Arc<NodeTls>) {
        assert!(self.peers.is_empty(), "a peer has a connection without TLS");
        self.shared.tls.get_or_init(|| tls);
    }

    /// Replaces the peers of this handle; earlier clones must not send any more. From now on,
    /// messages from unknown nodes of the same cluster are accepted too.
    pub fn set_peers(&mut self, endpoints: BTreeMap<NodeId, Endpoint>) {
        if let Some(tls) = self.shared.tls.get() {
            tls.members.add(endpoints.keys().copied());
        }
        let peers = Arc::make_mut(&mut self.peers);
        let is_kept = |id: &NodeId, peer: &Peer| endpoints.get(id).is_some_and(|at| peer.is_at(at));
        for (id, peer) in peers.extract_if(|id, peer| !is_kept(id, peer)) {
            peer.retire();
            if let Some(address) = endpoints.get(&id).and_then(|at| at.uri().authority()) {
                info!(peer = %id, %address, "peer address changed");
            }
        }
        for (id, endpoint) in &endpoints {
            peers.get_or_insert_with(*id, || Peer::start(*id, endpoint.clone(), &self.shared));
        }
        *self.shared.peers.write().unwrap_or_else(PoisonError::into_inner) = endpoints;
        self.shared.has_changing_peers.store(true, Ordering::Relaxed);
    }

    /// Returns whether a peer is reached through a host name, which may resolve to another server.
    pub fn uses_host_name(&self, peer: NodeId) -> bool {
        let peers = self.shared.peers();
        let host = peers.get(&peer).and_then(|endpoint| endpoint.uri().host());
        host.is_some_and(|host| resolver::literal(host).is_none())
    }

    /// Returns the gRPC service through which peers reach this node.
    #[must_use]
    pub fn service(&self) -> service::Server {
        service::server(Arc::clone(&self.shared))
    }

    /// Returns the forwarding streams, which share this transport's peers, and their events.
    pub fn forwarding(&self) -> (forward::Streams, mpsc::Receiver<(NodeId, forward::Event)>) {
        forward::Streams::new(Arc::clone(&self.shared))
    }

    /// Sets the identity of the cluster, once it is known.
    pub fn set_cluster(&self, cluster: ClusterId) {
        *self.shared.cluster.write().unwrap_or_else(PoisonError::into_inner) = Some(cluster);
    }

    /// Sets the incarnation that this node's messages carry, and those expected of its peers.
    pub fn set_incarnations(&self, own: Incarnation, roster: &Roster) {
        self.shared.incarnation.store(own, Ordering::Relaxed);
        let known = &self.shared.incarnations;
        *known.write().unwrap_or_else(PoisonError::into_inner) = roster.incarnations();
    }

    /// Sets the unresponsive members that heartbeats report to followers.
    pub fn set_silent(&self, silent: BTreeSet<NodeId>) {
        *self.shared.silent.write().unwrap_or_else(PoisonError::into_inner) = silent;
    }

    /// Sets the total bytes appended to the log, including compacted entries. A snapshot transfer
    /// must finish before the entries after it are compacted too.
    pub fn set_log_bytes(&self, bytes: usize) {
        self.shared.log_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the index above which the log has all entries. A broken transfer of an earlier snapshot
    /// is not resumed, because the follower would need another snapshot after it.
    pub fn set_log_floor(&self, index: u64) {
        self.shared.log_floor.store(index, Ordering::Relaxed);
    }

    /// Sets how many bytes of log are retained for a follower that receives a snapshot.
    pub fn set_log_retention(&self, bytes: usize) {
        self.shared.log_retention_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets whether a quorum exists without the followers that are receiving a snapshot. If not,
    /// snapshot transfers are not throttled.
    pub fn set_has_replicating_quorum(&self, has_quorum: bool) {
        self.shared.has_quorum.store(has_quorum, Ordering::Relaxed);
    }

    /// Sets whether memory is short. If so, diskless snapshots are aborted, and files are sent.
    pub fn set_memory_short(&self, is_short: bool) {
        self.shared.is_memory_short.send_if_modified(|it| std::mem::replace(it, is_short) != *it);
    }

    /// Sets the snapshot to send to peers, unless a newer one is set. A local snapshot may finish
    /// after a newer one from the leader was installed.
    pub fn set_snapshot(&self, path: Place, meta: SnapshotMeta) {
        let mut newest = self.shared.snapshot.lock().unwrap_or_else(PoisonError::into_inner);
        if newest.as_ref().is_none_or(|(_, known)| known.last.index < meta.last.index) {
            *newest = Some((path, meta));
        }
    }

    /// Cancels outgoing snapshot transfers after leadership is lost. A follower receives one at a
    /// time, and must be free for the new leader's.
    pub fn stop_snapshots(&self) {
        self.shared.stop_snapshots.notify_waiters();
    }

    /// Performs an `InstallSnapshot` message, with `diskless` if possible, or else the newest file.
    pub fn send_snapshot(&self, envelope: Envelope, diskless: Option<DisklessSnapshot>) {
        self.shared.empty_reports.cancel_outdated(&envelope);
        match self.peers.get(&envelope.to).filter(|_| !self.shared.network().is_cut(envelope.to)) {
            Some(peer) => peer.send_snapshot(&self.shared, envelope, diskless),
            None => peer::fail_snapshot(&self.shared, envelope.to),
        }
    }

    /// Sends a message, or drops it.
    pub fn send(&self, mut envelope: Envelope) {
        if matches!(envelope.message, Message::InstallSnapshot { .. }) {
            return self.send_snapshot(envelope, None);
        }
        self.shared.empty_reports.cancel_outdated(&envelope);
        let (to, empty_in) = (envelope.to, EmptyReports::reported_term(&envelope));
        let peer = self.peers.get(&to);
        if self.shared.network().is_cut(to) {
            return;
        }
        let header = Header::of(&envelope, self.shared.cluster());
        let sender = self.shared.incarnation();
        if let Message::AppendEntries { prev, entries, commit } = &mut envelope.message
            && let Some(peer) = peer
        {
            peer.sent().trim(envelope.term, prev, entries);
            if wire::parts::has_large(entries) {
                for message in wire::parts::split(*prev, std::mem::take(entries), *commit) {
                    peer.send_append(((header, sender), message));
                }
                return;
            }
        }
        let responses = &self.shared.responses;
        let silent = self.shared.silent.read().unwrap_or_else(PoisonError::into_inner);
        match wire::encode_message(envelope.message, &|| header.stamped(sender), &silent) {
            Outgoing::RequestVoteResponse(response) => responses.vote(to, response),
            Outgoing::AppendEntriesResponse(response) => responses.append(to, response),
            Outgoing::InstallSnapshotResponse(response) => responses.install(to, response),
            Outgoing::RequestVote(request) => {
                let call = peer.and_then(|peer| peer.send_vote(&self.shared, request));
                if let Some((term, call)) = empty_in.zip(call) {
                    self.shared.empty_reports.add(term, call);
                }
            }
            Outgoing::AppendEntries(request) => {
                if let (Some(peer), Some(message)) = (peer, request.message) {
                    peer.send_append(((header, sender), message));
                }
            }
            Outgoing::InstallSnapshot => {}
        }
    }
}
