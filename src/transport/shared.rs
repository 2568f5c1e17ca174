//! State shared by the transport handle, the per-peer tasks and the gRPC service, and the header
//! checks that both directions apply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use raftkv_raft::Envelope;
use raftkv_replica::admits;
use raftkv_storage::fs::Place;
use raftkv_storage::members::Incarnation;
use raftkv_storage::types::{ClusterId, NodeId, SnapshotMeta};
use raftkv_tls::node::NodeTls;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tracing::warn;

use crate::connection::connector::{Connector, Traffic};
use crate::connection::empty_reports::EmptyReports;
use crate::connection::network::Network;
use crate::connection::responses::Responses;
use crate::connection::timeouts::Timeouts;
use crate::events::Inbound;
use crate::wire::Header;

/// The gRPC metadata key under which a node gives its cluster id when it rejects another cluster.
pub(crate) const CLUSTER_METADATA: &str = "raftkv-cluster";

/// State that the event loop updates through the transport handle, and the network tasks read.
#[derive(Debug)]
pub(crate) struct TransportState {
    pub(crate) node: NodeId,
    /// Known once an entry that carries it is committed. From then on every header includes it, and
    /// other cluster ids are rejected.
    pub(crate) cluster: RwLock<Option<ClusterId>>,
    pub(crate) incarnation: AtomicU32,
    /// The roster's incarnations, unless zero. The event loop's queue is FIFO, so a message that
    /// passes an outdated check is still stepped before any from the id's next incarnation.
    pub(crate) incarnations: RwLock<BTreeMap<NodeId, Incarnation>>,
    /// The members that this node, as leader, has not heard from recently.
    pub(crate) silent: RwLock<BTreeSet<NodeId>>,
    pub(crate) peers: RwLock<BTreeMap<NodeId, Endpoint>>,
    /// Whether the cluster may have members that are not in `peers` yet.
    pub(crate) has_changing_peers: AtomicBool,
    /// Cancels all outgoing snapshot transfers.
    pub(crate) stop_snapshots: Notify,
    pub(crate) inbound: mpsc::Sender<Inbound>,
    pub(crate) responses: Responses,
    pub(crate) empty_reports: EmptyReports,
    pub(crate) snapshot_dir: Place,
    pub(crate) message_bytes_max: usize,
    pub(crate) runtime: Handle,
    pub(crate) timeouts: Timeouts,
    pub(crate) tls: OnceLock<Arc<NodeTls>>,
    pub(crate) network: OnceLock<Arc<Network>>,
    /// Total bytes appended to the log, including compacted entries.
    pub(crate) log_bytes: AtomicUsize,
    /// The log holds the entries above this index.
    pub(crate) log_floor: AtomicU64,
    /// How far a follower may be behind for the leader to retain its entries.
    pub(crate) log_retention_bytes: AtomicUsize,
    /// Whether writes can commit without the followers that are receiving a snapshot.
    pub(crate) has_quorum: AtomicBool,
    /// Whether the process has too little free memory for a diskless snapshot.
    pub(crate) is_memory_short: watch::Sender<bool>,
    /// The newest snapshot on disk, which lagging followers are sent.
    pub(crate) snapshot: Mutex<Option<(Place, SnapshotMeta)>>,
}

impl TransportState {
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation.load(Ordering::Relaxed)
    }

    fn incarnation_of(&self, id: NodeId) -> Incarnation {
        let known = self.incarnations.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&id).copied().unwrap_or(0)
    }

    pub(crate) fn peers(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, Endpoint>> {
        self.peers.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn connector(&self, peer: NodeId, endpoint: Endpoint) -> Connector {
        let (tls, network) = (self.tls.get().cloned(), Arc::clone(self.network()));
        Connector::new(peer, endpoint, tls, network, Traffic::Streams(self.timeouts))
    }

    pub(crate) fn network(&self) -> &Arc<Network> {
        self.network.get_or_init(Arc::default)
    }

    pub(crate) fn has_quorum(&self) -> bool {
        self.has_quorum.load(Ordering::Relaxed)
    }

    pub(crate) fn log_bytes(&self) -> usize {
        self.log_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn log_floor(&self) -> u64 {
        self.log_floor.load(Ordering::Relaxed)
    }

    pub(crate) fn log_retention_bytes(&self) -> usize {
        self.log_retention_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn snapshot(&self) -> Option<(Place, SnapshotMeta)> {
        self.snapshot.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Rejects a message that is addressed to another node, or comes from another cluster or from
    /// a removed incarnation.
    ///
    /// An unknown sender with this cluster's id is accepted, because this node may have missed a
    /// membership change (thesis §4.1). An empty node has no id to compare. It accepts any, unless
    /// it is founding a cluster alone.
    pub(crate) fn check(&self, header: Header, sender: Incarnation) -> Result<(), Status> {
        if header.to != self.node {
            let reason = format!("this is node {}, not {}", self.node, header.to);
            return Err(Status::failed_precondition(reason));
        }
        let cluster = self.cluster();
        self.check_cluster(cluster, header)?;
        if sender < self.incarnation_of(header.from) {
            let reason = format!("node {} was removed from the cluster", header.from);
            return Err(Status::permission_denied(reason));
        }
        let may_be_member = self.has_changing_peers.load(Ordering::Relaxed)
            && header.cluster.is_some()
            && (cluster.is_some() || !self.peers().is_empty());
        if may_be_member { Ok(()) } else { self.check_peer(header.from) }
    }

    pub(crate) fn check_peer(&self, id: NodeId) -> Result<(), Status> {
        if !self.peers().contains_key(&id) {
            let reason = format!("{id} is not a peer of node {}", self.node);
            return Err(Status::permission_denied(reason));
        }
        Ok(())
    }

    fn check_cluster(&self, ours: Option<ClusterId>, header: Header) -> Result<(), Status> {
        let (Some(ours), Some(theirs)) = (ours, header.cluster) else { return Ok(()) };
        if ours == theirs {
            return Ok(());
        }
        let reason = format!("node {} belongs to cluster {ours}, not {theirs}", self.node);
        let mut status = Status::new(Code::FailedPrecondition, reason);
        if let Ok(value) = ours.to_string().parse() {
            status.metadata_mut().insert(CLUSTER_METADATA, value);
        }
        Err(status)
    }

    /// Delivers a response from `peer` to the event loop, if its header is valid.
    pub(crate) async fn deliver_from(
        &self,
        peer: NodeId,
        sender: Incarnation,
        (header, envelope): (Header, Envelope),
    ) {
        if !admits(&envelope.message, sender, self.incarnation_of(peer)) {
            return;
        }
        if header.from != peer || self.check(header, sender).is_err() {
            warn!(
                %peer, from = %header.from, to = %header.to,
                "dropped a response with the wrong node or cluster id; check --grpc-peers"
            );
            return;
        }
        let _ = self.deliver(Inbound::Message(envelope)).await;
    }

    pub(crate) async fn deliver(&self, inbound: Inbound) -> Result<(), Status> {
        if let Inbound::Message(Envelope { from, .. })
        | Inbound::Silent { from, .. }
        | Inbound::Receiving { from, .. } = &inbound
            && self.network().is_cut(*from)
        {
            return Ok(());
        }
        // Try without waiting first: setting up the wait costs more than the send.
        let slot = match self.inbound.try_reserve() {
            Ok(slot) => slot,
            Err(_) => self.inbound.reserve().await.map_err(|_| stopping())?,
        };
        slot.send(inbound);
        Ok(())
    }
}

pub(crate) fn stopping() -> Status {
    Status::unavailable("the node is stopping")
}
