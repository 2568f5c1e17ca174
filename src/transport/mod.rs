//! Raft over gRPC: one ordered, lossy stream to each peer.
//!
//! [`Transport::send`] never waits and never fails: what cannot be sent now is dropped, and the
//! core sends again in its own time. That is the whole contract, and it is why a peer that is down,
//! slow or strange never harms this node.
//!
//! ```text
//!  core message                 call                     direction
//!  RequestVote, its answer      RequestVote              one call each, with a deadline
//!  AppendEntries, Heartbeat     AppendEntries            one long-lived stream, leader to follower
//!                                                        (a large entry in parts)
//!  their answers                the same stream, back    pushed when the core releases them
//!  InstallSnapshot, its answer  InstallSnapshot          one call, on a connection of its own
//! ```

mod events;
mod incoming;
pub(crate) mod listener;
mod parts;
pub mod peer;
mod responses;
mod sent;
pub mod service;
mod shared;
mod socket;
mod timeouts;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use raftkv_storage::fs::Place;
use raftkv_storage::types::{ClusterId, NodeId, SnapshotMeta};
use tokio::sync::mpsc;
use tonic::transport::Endpoint;

pub use crate::persist::ReceivedSnapshot;
use crate::raft::{Envelope, Message};
pub use events::Inbound;
use peer::Peer;
use responses::Responses;
use shared::Shared;
pub use timeouts::Timeouts;
use wire::{Header, Outgoing};

/// A handle on the connections to all peers.
#[derive(Clone, Debug)]
pub struct Transport {
    shared: Arc<Shared>,
    peers: Arc<BTreeMap<NodeId, Peer>>,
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
    ) -> Self {
        let timeouts = Timeouts::default();
        Self::with_timeouts(
            node,
            cluster,
            peers,
            snapshot_dir,
            message_bytes_max,
            inbound,
            timeouts,
        )
    }

    /// Like [`Transport::new`], for a node with another election timeout than the default.
    #[must_use]
    pub fn with_timeouts(
        node: NodeId,
        cluster: Option<ClusterId>,
        peers: BTreeMap<NodeId, Endpoint>,
        snapshot_dir: Place,
        message_bytes_max: usize,
        inbound: mpsc::Sender<Inbound>,
        timeouts: Timeouts,
    ) -> Self {
        let peers: BTreeMap<_, _> =
            peers.into_iter().map(|(id, at)| (id, Peer::new(id, at, timeouts))).collect();
        let shared = Arc::new(Shared {
            node,
            cluster: RwLock::new(cluster),
            silent: RwLock::default(),
            peers: peers.keys().copied().collect(),
            inbound,
            responses: Responses::default(),
            snapshot_dir,
            message_bytes_max,
            timeouts,
            log_bytes: AtomicUsize::new(0),
            has_quorum: AtomicBool::new(false),
            snapshot: Mutex::new(None),
        });
        for peer in peers.values() {
            peer.run(Arc::downgrade(&shared));
        }
        Self { shared, peers: Arc::new(peers) }
    }

    /// Returns the gRPC service through which peers reach this node.
    #[must_use]
    pub fn service(&self) -> service::Server {
        service::server(Arc::clone(&self.shared))
    }

    /// Sets the identity of the cluster, once it is known.
    pub fn set_cluster(&self, cluster: ClusterId) {
        *self.shared.cluster.write().unwrap_or_else(PoisonError::into_inner) = Some(cluster);
    }

    /// Sets what heartbeats say of members that were not heard from lately.
    pub fn set_silent(&self, silent: BTreeSet<NodeId>) {
        *self.shared.silent.write().unwrap_or_else(PoisonError::into_inner) = silent;
    }

    /// Says how long the log is, with all that was cut off, in bytes: who is sent a snapshot has to
    /// be done with it before the log behind it is cut off too.
    pub fn set_log_bytes(&self, bytes: usize) {
        self.shared.log_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Says whether there is a majority without those who take snapshots. Otherwise these are not
    /// given time.
    pub fn set_majority_at_hand(&self, is_there: bool) {
        self.shared.has_quorum.store(is_there, Ordering::Relaxed);
    }

    /// Sets the snapshot that peers are sent from now on, unless a newer one is set: one of our own
    /// may be finished after one from the leader has overtaken it.
    pub fn set_snapshot(&self, path: Place, meta: SnapshotMeta) {
        let mut newest = self.shared.snapshot.lock().unwrap_or_else(PoisonError::into_inner);
        if newest.as_ref().is_none_or(|(_, known)| known.last.index < meta.last.index) {
            *newest = Some((path, meta));
        }
    }

    /// Breaks off the snapshots that are being sent: who leads no more has no business sending one,
    /// and a follower takes one at a time.
    pub fn stop_snapshots(&self) {
        for peer in self.peers.values() {
            peer.stop_snapshot();
        }
    }

    /// Sends a message, or drops it.
    pub fn send(&self, mut envelope: Envelope) {
        let to = envelope.to;
        if matches!(envelope.message, Message::InstallSnapshot { .. }) {
            match self.peers.get(&to) {
                Some(peer) => peer.send_snapshot(&self.shared, envelope),
                None => tracing::debug!(%to, "no such peer"),
            }
            return;
        }
        if let Message::AppendEntries { prev, entries, .. } = &mut envelope.message
            && let Some(peer) = self.peers.get(&to)
        {
            peer.sent().trim(envelope.term, prev, entries);
        }
        let envelope = match envelope {
            Envelope {
                from,
                term,
                message: Message::AppendEntries { prev, entries, commit },
                ..
            } if parts::has_large(&entries) => {
                let header = Header { cluster: self.shared.cluster(), from, to, term };
                for message in parts::split(prev, entries, commit) {
                    if let Some(peer) = self.peers.get(&to) {
                        peer.send_append(wire::append_entries(header, message));
                    }
                }
                return;
            }
            other => other,
        };
        let responses = &self.shared.responses;
        let silent = match envelope.message {
            Message::Heartbeat { .. } => self.shared.silent(),
            _ => BTreeSet::new(),
        };
        match wire::encode(envelope, self.shared.cluster(), &silent) {
            Outgoing::RequestVoteResponse(response) => responses.vote(to, response),
            Outgoing::AppendEntriesResponse(response) => responses.append(to, response),
            Outgoing::InstallSnapshotResponse(response) => responses.install(to, response),
            Outgoing::RequestVote(request) => {
                if let Some(peer) = self.peers.get(&to) {
                    peer.send_vote(&self.shared, request);
                }
            }
            Outgoing::AppendEntries(request) => {
                if let Some(peer) = self.peers.get(&to) {
                    peer.send_append(request);
                }
            }
            Outgoing::InstallSnapshot => {}
        }
    }
}
