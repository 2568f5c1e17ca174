//! gRPC transport for reads of cache keys: one sending task for each peer, and the service.
//!
//! Every node reports the cache keys that it has read to all others, so that the eviction order
//! survives a failover. Delivery is best effort. Without such reads, no connection is opened.

use std::collections::VecDeque;
use std::time::Duration;

use raftkv_storage::keyspace::cache::KeyId;
use raftkv_storage::types::NodeId;
use raftkv_transport::connection::connector::Connector;
use raftkv_transport::connection::identity::Identity;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};

use super::contacts::{Contacts, endpoint, spawn_per_peer};
use super::reports::ReportEvent;
use super::reports::proto::recency_client::RecencyClient;
use super::reports::proto::recency_server::{Recency, RecencyServer};
use super::reports::proto::{CacheReads, Noted};

/// The number of recently read keys that are kept. A peer that lags further misses the oldest.
const KEYS_MAX: usize = 32 << 10;
/// The pause between two calls to a peer. After a failed call it is `RETRY_INTERVAL`.
const INTERVAL: Duration = Duration::from_millis(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct RecentReads {
    keys: VecDeque<KeyId>,
    /// The number of all reads so far.
    count: u64,
}

impl RecentReads {
    pub(crate) fn extend(&mut self, keys: Vec<KeyId>) {
        self.count += keys.len() as u64;
        self.keys.extend(keys);
        self.keys.drain(..self.keys.len().saturating_sub(KEYS_MAX));
    }

    /// Returns the keys that were read since the count was `seen`, and updates `seen`.
    fn take_after(&self, seen: &mut u64) -> Vec<u64> {
        let new = self.count - std::mem::replace(seen, self.count);
        self.keys.range(self.keys.len().saturating_sub(new as usize)..).map(|id| id.0).collect()
    }
}

/// Starts sending this node's reads to the peers, and returns the service that receives theirs.
pub(crate) fn start(
    node: NodeId,
    reads: watch::Receiver<RecentReads>,
    contacts: watch::Receiver<Contacts>,
    connector: impl Fn(NodeId, Endpoint) -> Connector + Send + 'static,
    events: mpsc::Sender<ReportEvent>,
) -> RecencyServer<RecencyService> {
    spawn_per_peer("recency-sender", contacts, move |peer, address| {
        send(node, reads.clone(), endpoint(&address).map(|at| connector(peer, at)))
    });
    RecencyServer::new(RecencyService { events }).max_decoding_message_size(8 * KEYS_MAX + 1024)
}

async fn send(node: NodeId, mut reads: watch::Receiver<RecentReads>, connector: Option<Connector>) {
    let Some(connector) = connector else { return };
    let (mut seen, mut kept) = (0, None);
    while reads.changed().await.is_ok() {
        let keys = reads.borrow_and_update().take_after(&mut seen);
        let mut client = kept.unwrap_or_else(|| RecencyClient::new(connector.new_channel()));
        let call = client.note_reads(CacheReads { node: node.to_string(), keys });
        kept = matches!(timeout(TIMEOUT, call).await, Ok(Ok(_))).then_some(client);
        sleep(if kept.is_some() { INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// Passes the peers' reads to the event loop.
#[derive(Debug)]
pub(crate) struct RecencyService {
    events: mpsc::Sender<ReportEvent>,
}

#[tonic::async_trait]
impl Recency for RecencyService {
    async fn note_reads(&self, request: Request<CacheReads>) -> Result<Response<Noted>, Status> {
        let (identity, CacheReads { node, keys }) = (Identity::of(&request), request.into_inner());
        let sender = node.parse().map_err(|_| Status::invalid_argument("malformed node id"))?;
        identity.check_sender(sender)?;
        let keys = keys.into_iter().map(KeyId).collect();
        let _ = self.events.send(ReportEvent::CacheReads(keys)).await;
        Ok(Response::new(Noted {}))
    }
}
