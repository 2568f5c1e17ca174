//! gRPC transport for node reports (`proto/report.proto`): one polling task for each peer, and the
//! service that answers the peers' polls.
//!
//! Polls use a connection of their own, so that a clock sample never queues behind log entries.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv_frontends::Member;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::members::Addresses;
use raftkv_storage::types::{ClusterId, EntryId, NodeId};
use tokio::sync::{mpsc, oneshot};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use super::clock;
use crate::config::addresses::{parse_host_port, parse_url, url_host};
use crate::replica::{Checkpoint, Polled, Report, Settings};
use crate::vital::vital;
use proto::reports_client::ReportsClient;
use proto::reports_server::{Reports, ReportsServer};

#[allow(unreachable_pub, reason = "generated")]
mod proto {
    tonic::include_proto!("raftkv.report.v1");
}

/// The wait between two polls of one peer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A poll may take this many election timeouts, with the time to connect.
const POLL_TIMEOUTS: u32 = 5;
/// Events that wait for the event loop; further polls wait for capacity.
const EVENTS_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A replica's report, with the identity and client addresses of its node.
#[derive(Debug)]
pub(crate) struct NodeReport {
    pub(crate) member: Member,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) report: Report,
}

/// An event for the event loop.
#[derive(Debug)]
pub(crate) enum ReportEvent {
    /// A peer asks for this node's report.
    Requested(oneshot::Sender<NodeReport>),
    /// A poll that began at monotonic time `sent_us` has ended, with a report or without one.
    Polled { peer: NodeId, sent_us: u64, result: Result<Box<NodeReport>, Box<Polled>> },
}

/// Starts polling the peers. Returns the gRPC service, and the events of both directions.
pub(super) fn start(
    peers: BTreeMap<NodeId, Endpoint>,
    election_timeout: Duration,
) -> (Server, mpsc::Receiver<ReportEvent>) {
    let (events, receiver) = mpsc::channel(EVENTS_MAX);
    for (peer, endpoint) in peers {
        let polling = poll(peer, endpoint, election_timeout * POLL_TIMEOUTS, events.clone());
        tokio::spawn(vital("report-poller", polling));
    }
    (ReportsServer::new(Service { events }).max_decoding_message_size(MESSAGE_BYTES_MAX), receiver)
}

async fn poll(
    peer: NodeId,
    endpoint: Endpoint,
    timeout: Duration,
    events: mpsc::Sender<ReportEvent>,
) {
    let endpoint = endpoint.tcp_nodelay(true).connect_timeout(timeout);
    let connect =
        || ReportsClient::new(endpoint.connect_lazy()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut client = connect();
    loop {
        let sent_us = clock::now_us();
        let answer = tokio::time::timeout(timeout, client.get_report(proto::ReportRequest {}));
        let result = match answer.await {
            Ok(Ok(report)) => {
                let report = decode(&report.into_inner());
                report.filter(|report| report.member.id == peer).ok_or(Polled::Unreachable)
            }
            Ok(Err(status)) if status.code() == Code::Unimplemented => Err(Polled::Unsupported),
            Ok(Err(_)) => Err(Polled::Unreachable),
            Err(_) => {
                // The connection may be dead without having been closed.
                client = connect();
                Err(Polled::Unreachable)
            }
        };
        let result = result.map(Box::new).map_err(Box::new);
        if events.send(ReportEvent::Polled { peer, sent_us, result }).await.is_err() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) type Server = ReportsServer<Service>;

/// Answers polls with a report from the event loop.
#[derive(Debug)]
pub(super) struct Service {
    events: mpsc::Sender<ReportEvent>,
}

#[tonic::async_trait]
impl Reports for Service {
    async fn get_report(
        &self,
        _: Request<proto::ReportRequest>,
    ) -> Result<Response<proto::Report>, Status> {
        let (sender, report) = oneshot::channel();
        // If the event loop has ended, the sender is dropped, and the next line fails.
        let _ = self.events.send(ReportEvent::Requested(sender)).await;
        let report = report.await.map_err(|_| Status::unavailable("the node is stopping"))?;
        Ok(Response::new(encode(report)))
    }
}

fn encode(NodeReport { member, cluster, report }: NodeReport) -> proto::Report {
    let checkpoint = |&Checkpoint { index, digest }| proto::Checkpoint {
        index,
        digest_high: (digest >> 64) as u64,
        digest_low: digest as u64,
    };
    proto::Report {
        node: member.id.to_string(),
        cluster: cluster.map(|id| id.to_string()).unwrap_or_default(),
        supported_level: report.settings.supported_level.0,
        priority: report.settings.priority,
        maxmemory: report.settings.maxmemory,
        members: report.members.iter().map(ToString::to_string).collect(),
        value_bytes_max: report.value_bytes_max,
        entry_bytes_max: report.entry_bytes_max as u64,
        wall_ms: report.wall_ms,
        last_term: report.last.term,
        last_index: report.last.index,
        verified_ms: report.verified_ms,
        can_lead: report.can_lead,
        checkpoints: report.checkpoints.iter().map(checkpoint).collect(),
        resp_address: format!("{}:{}", url_host(&member.resp_host), member.resp_port),
        http_url: member.http_url,
        version: report.version,
        grpc_address: report.addresses.grpc,
        recovering: report.is_recovering,
        reconfigured: report.is_reconfigured,
        recipient_removed: report.is_recipient_removed,
    }
}

/// Returns `None` for a malformed report. A malformed address only counts as unknown.
fn decode(wire: &proto::Report) -> Option<NodeReport> {
    let checkpoint = |wire: &proto::Checkpoint| Checkpoint {
        index: wire.index,
        digest: u128::from(wire.digest_high) << 64 | u128::from(wire.digest_low),
    };
    let (resp_host, resp_port) = parse_host_port(&wire.resp_address).unwrap_or_default();
    let http_url = parse_url(&wire.http_url).unwrap_or_default();
    let if_valid = |text: &String| parse_host_port(text).map(|_| text.clone()).unwrap_or_default();
    let cluster = match wire.cluster.as_str() {
        "" => None,
        hex => Some(ClusterId(u128::from_str_radix(hex, 16).ok()?)),
    };
    let report = Report {
        settings: Settings {
            supported_level: FeatureLevel(wire.supported_level),
            priority: wire.priority,
            maxmemory: wire.maxmemory,
        },
        members: wire.members.iter().map(|id| id.parse().ok()).collect::<Option<_>>()?,
        value_bytes_max: wire.value_bytes_max,
        entry_bytes_max: wire.entry_bytes_max.try_into().ok()?,
        wall_ms: wire.wall_ms,
        last: EntryId { term: wire.last_term, index: wire.last_index },
        verified_ms: wire.verified_ms,
        can_lead: wire.can_lead,
        checkpoints: wire.checkpoints.iter().map(checkpoint).collect(),
        version: wire.version.chars().filter(char::is_ascii_graphic).take(64).collect(),
        addresses: Addresses {
            grpc: if_valid(&wire.grpc_address),
            http: http_url.clone(),
            resp: if_valid(&wire.resp_address),
        },
        is_recovering: wire.recovering,
        is_reconfigured: wire.reconfigured,
        is_recipient_removed: wire.recipient_removed,
    };
    let member = Member { id: wire.node.parse().ok()?, resp_host, resp_port, http_url, live: true };
    Some(NodeReport { member, cluster, report })
}
