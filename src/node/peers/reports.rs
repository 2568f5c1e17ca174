//! gRPC transport for node reports (`proto/report.proto`): one polling task for each peer, and the
//! service that answers the peers' polls.
//!
//! Polls use a connection of their own, so that a clock sample never queues behind log entries.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use proto::reports_client::ReportsClient;
use proto::reports_server::{Reports, ReportsServer};
use raftkv_replica::timeline::{Peer, Purpose, REPLACEMENTS_MAX, Seat, VersionFloor, shards};
use raftkv_replica::{Polled, Sample};
use raftkv_storage::keyspace::cache::KeyId;
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_support::{idle, task};
use raftkv_tls::node::NodeTls;
use raftkv_transport::connection::connector::{Connector, Traffic};
use raftkv_transport::connection::identity::Identity;
use raftkv_transport::connection::keyring::Trust;
use raftkv_transport::connection::network::Network;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tonic::{Code, Request, Response, Status};
use tracing::{info, warn};

use super::contacts::{Caller, Contacts, endpoint, spawn_per_peer};
pub(crate) use super::report_format::{NodeReport, checked_addresses};
use super::report_format::{decode, decode_caller, encode, encode_caller};
use crate::process::clock;
pub(super) use raftkv_proto::report::v1 as proto;
pub(crate) use raftkv_replica::timeline::parse_cluster_id;

/// The wait between two polls of one peer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The poll interval while all nodes are steady. It is below half the lifetime of a clock sample,
/// and below the idle time after which the peer pings the connection.
const STEADY_POLL_INTERVAL: Duration = Duration::from_millis(900);
/// The interval and the timeout for polling a member of a superseded cluster.
const FENCE_INTERVAL: Duration = Duration::from_secs(1);
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval while that member does not answer. A node that starts empty listens for longer.
const FENCE_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long the members of an archived cluster have to answer. They are probably down.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// A poll may take this many election timeouts, with the time to connect.
const POLL_TIMEOUTS: u32 = 5;
/// Events that wait for the event loop; further polls wait for capacity.
pub(crate) const EVENTS_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A report, or the reason why there is none.
pub(crate) type PollResult = Result<Box<NodeReport>, Box<Polled>>;

#[derive(Debug)]
pub(crate) enum ReportEvent {
    /// A node asks for this node's report. The caller is set if it has addressed this node by id.
    Requested { caller: Option<Box<Caller>>, is_steady: bool, reply: oneshot::Sender<NodeReport> },
    /// A poll that began at monotonic time `sent_us` has ended. `duration` is its round trip.
    Polled { peer: NodeId, address: String, sent_us: u64, duration: Sample, result: PollResult },
    /// The poll in progress has found its connection closed, so the peer may have restarted. A peer
    /// that is loading its data accepts the new connection, but does not answer yet.
    Reconnecting(NodeId),
    /// A node of another cluster has answered at the address of a replaced cluster's member.
    Met(Box<Peer>, VersionFloor),
    /// The other shards' latest answers. The reply is the guard's decision on this group's slots.
    Shards { facts: Box<shards::Facts>, reply: oneshot::Sender<shards::Decision> },
    /// A peer's clients have read these cache keys.
    CacheReads(Vec<KeyId>),
}

pub(crate) fn start_polling(
    contacts: watch::Receiver<Contacts>,
    is_steady: watch::Receiver<bool>,
    election_timeout: Duration,
    tls: Option<Arc<NodeTls>>,
    network: Arc<Network>,
    events: mpsc::Sender<ReportEvent>,
) {
    let timeout = election_timeout * POLL_TIMEOUTS;
    spawn_per_peer("report-poller", contacts.clone(), move |peer, _| {
        let network = Arc::clone(&network);
        let poller = Poller::new(peer, tls.clone(), network, timeout);
        poller.run(contacts.clone(), is_steady.clone(), events.clone())
    });
}

/// Keeps polling the members of the replaced clusters: an old disk may return at any time.
pub(crate) async fn fence(
    mut contacts: watch::Receiver<Contacts>,
    tls: Option<Arc<NodeTls>>,
    network: Arc<Network>,
    events: mpsc::Sender<ReportEvent>,
) {
    loop {
        let (fenced, mut tasks) = (contacts.borrow().fenced.clone(), JoinSet::new());
        for (cluster, peer, address) in fenced.clone() {
            let poller = Poller::new(peer, tls.clone(), network.for_other_cluster(), FENCE_TIMEOUT);
            let polling = poller.fence(cluster, address, contacts.clone(), events.clone());
            task::spawn_in(&mut tasks, polling);
        }
        if contacts.wait_for(|it| it.fenced != fenced).await.is_err() {
            return;
        }
    }
}

/// Polls a node of another cluster without naming the caller, so that the poll changes nothing.
pub(crate) async fn ask(peer: NodeId, grpc: &str, tls: Option<Arc<NodeTls>>) -> Option<NodeReport> {
    let mut poller = Poller::new(peer, tls, Arc::default(), ASK_TIMEOUT);
    let request = proto::ReportRequest { steady: true, ..Default::default() };
    let mut answer = poller.poll(grpc, request.clone()).await;
    if let Some(login) = poller.login.take() {
        let _ = login.await;
        answer = poller.poll(grpc, request).await;
    }
    answer.ok().map(|it| *it)
}

/// Sleeps, and does so again if the process was suspended meanwhile. The event loop then has the
/// time to withdraw its statement that the cluster serves.
async fn rest(duration: Duration) {
    let began_us = clock::now_us();
    tokio::time::sleep(duration).await;
    if Duration::from_micros(clock::now_us().saturating_sub(began_us)) > duration + FENCE_INTERVAL {
        tokio::time::sleep(duration).await;
    }
}

struct Poller {
    peer: NodeId,
    tls: Option<Arc<NodeTls>>,
    network: Arc<Network>,
    timeout: Duration,
    /// Present if the peer has answered the last poll.
    connector: Option<Connector>,
    /// The login that the last refused poll has started.
    login: Option<JoinHandle<()>>,
    /// Whether the log says that the peer's address has no report service.
    has_logged_no_service: bool,
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.network.forget(self.peer);
    }
}

impl Poller {
    fn new(
        peer: NodeId,
        tls: Option<Arc<NodeTls>>,
        network: Arc<Network>,
        timeout: Duration,
    ) -> Self {
        Self {
            peer,
            tls,
            network,
            timeout,
            connector: None,
            login: None,
            has_logged_no_service: false,
        }
    }

    async fn run(
        mut self,
        contacts: watch::Receiver<Contacts>,
        mut steadiness: watch::Receiver<bool>,
        events: mpsc::Sender<ReportEvent>,
    ) {
        while !events.is_closed() {
            let steady = *steadiness.borrow_and_update();
            let next = self.next_request(&contacts.borrow());
            if let Some((address, request)) = next {
                let (peer, sent_us, wait) = (self.peer, clock::now_us(), idle::Wait::begin());
                let request = proto::ReportRequest { steady, ..request };
                let result = self.poll_member(&address, request, &events).await;
                let total_us = clock::now_us().saturating_sub(sent_us);
                let waited_us = wait.end().as_micros() as u64;
                let duration = Sample::RoundTrip { peer, total_us, waited_us };
                self.trust_members(&contacts.borrow(), &result);
                let polled = ReportEvent::Polled { peer, address, sent_us, duration, result };
                let _ = events.send(polled).await;
            }
            let pause = tokio::time::sleep(POLL_INTERVAL);
            if steady {
                tokio::select! {
                    () = rest(STEADY_POLL_INTERVAL) => {}
                    _ = steadiness.changed() => pause.await,
                }
            } else {
                rest(POLL_INTERVAL).await;
            }
        }
    }

    /// Polls once, and tells the event loop if that needs a new connection.
    async fn poll_member(
        &mut self,
        address: &str,
        request: proto::ReportRequest,
        events: &mpsc::Sender<ReportEvent>,
    ) -> PollResult {
        let (peer, dial) = (self.peer, self.connector.as_ref().map(Connector::next_dial));
        let mut poll = pin!(self.poll(address, request));
        tokio::select! {
            biased;
            Some(()) = OptionFuture::from(dial) => {
                let _ = events.send(ReportEvent::Reconnecting(peer)).await;
                poll.await
            }
            result = &mut poll => result,
        }
    }

    /// Polls a member of the replaced `cluster`, and the rivals that it names.
    async fn fence(
        mut self,
        cluster: ClusterId,
        address: String,
        contacts: watch::Receiver<Contacts>,
        events: mpsc::Sender<ReportEvent>,
    ) {
        let mut logged = None;
        // Once the event loop has ended, its last word that the cluster serves is outdated.
        while !events.is_closed() {
            let Some(mut own) = contacts.borrow().caller.clone() else { return };
            // Without our cluster ID, the poll does not say that the recipient is a member.
            let (ours, is_serving) = (own.cluster.take(), own.standing.is_serving);
            let is_replaced = own.standing.state.is_replaced();
            // The old machines of a resharding or of an automatic restore may be reused.
            let fences = own.standing.timeline.iter().any(|it| it.replaces.contains(&cluster));
            own.standing.seats.retain(|_| fences);
            let watches =
                own.standing.timeline.iter().any(|it| it.purpose == Purpose::AutomaticRestore);
            let request = proto::ReportRequest { steady: true, ..encode_caller(own, self.peer) };
            let report = self.poll(&address, request.clone()).await.ok();
            let floor = report.as_ref().map(|it| it.version_floor).unwrap_or_default();
            let mut answer = report.map(|it| it.peer());
            let rivals = answer.as_mut().map(|it| std::mem::take(&mut it.standing.seats));
            for Seat { id, grpc, .. } in rivals.iter().flatten().take(REPLACEMENTS_MAX) {
                let network = self.network.for_other_cluster();
                let mut rival = Self::new(*id, self.tls.clone(), network, FENCE_INTERVAL);
                let request = proto::ReportRequest { recipient: id.to_string(), ..request.clone() };
                if let Ok(answer) = rival.poll(grpc, request).await {
                    let met = ReportEvent::Met(answer.peer().into(), answer.version_floor);
                    let _ = events.send(met).await;
                }
            }
            let state = match &answer {
                None => "does not answer, and may be serving",
                Some(it) if it.cluster != Some(cluster) => "has left it",
                Some(it) if it.standing.state.is_replaced() => "has stopped serving",
                Some(it) if it.is_unknown() => "runs too old a release, and may serve; stop it",
                Some(_) => "has not stopped",
            };
            let is_unknown = answer.as_ref().is_some_and(Peer::is_unknown);
            if fences && (is_serving || is_unknown) && logged.replace(state) != Some(state) {
                info!(%cluster, peer = %self.peer, address, "a node of the old cluster {state}");
            }
            let is_settled =
                answer.is_some() && (is_serving || !fences) || is_replaced || !(fences || watches);
            if let Some(peer) = answer.filter(|it| it.cluster != ours) {
                let _ = events.send(ReportEvent::Met(peer.into(), floor)).await;
            }
            rest(if is_settled { FENCE_INTERVAL } else { FENCE_RETRY_INTERVAL }).await;
        }
    }

    /// Lets the peer's members connect. This node's log may lag, and not name the leader yet.
    fn trust_members(&self, contacts: &Contacts, result: &PollResult) {
        let ours = contacts.caller.as_ref().and_then(|own| own.cluster);
        if let (Some(tls), Ok(answer)) = (&self.tls, result)
            && ours.is_none_or(|ours| answer.cluster == Some(ours))
        {
            tls.members.add(answer.report.members.iter().copied());
        }
    }

    fn next_request(&self, contacts: &Contacts) -> Option<(String, proto::ReportRequest)> {
        let address = contacts.routes.get(&self.peer)?.probe.clone();
        let recipient_incarnation = contacts.incarnations.get(&self.peer).copied().unwrap_or(0);
        let mut caller = Caller { recipient_incarnation, ..contacts.caller.clone()? };
        // A node that has answered as a member needs no seats.
        caller.standing.seats.retain(|_| self.connector.is_none());
        Some((address, encode_caller(caller, self.peer)))
    }

    /// Polls once. The connection is kept only if the peer has answered: otherwise it may be dead,
    /// or lead to a server that has taken over the peer's IP address.
    async fn poll(&mut self, address: &str, request: proto::ReportRequest) -> PollResult {
        let unreachable = || Box::new(Polled::Unreachable);
        if self.network.is_cut(self.peer) {
            return Err(unreachable());
        }
        let endpoint = endpoint(address).ok_or_else(unreachable)?;
        let kept = self.connector.take().filter(|connector| connector.is_at(&endpoint));
        let connector = kept.unwrap_or_else(|| {
            let (tls, network) = (self.tls.clone(), Arc::clone(&self.network));
            Connector::new(self.peer, endpoint, tls, network, Traffic::Calls(self.timeout))
                .allowing_strangers()
        });
        let mut client =
            ReportsClient::new(connector.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let ours = parse_cluster_id(&request.cluster);
        let result = match tokio::time::timeout(self.timeout, client.get_report(request)).await {
            Ok(Ok(report)) => decode(report.get_ref()).map(Box::new).ok_or_else(unreachable),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                if !std::mem::replace(&mut self.has_logged_no_service, true) {
                    warn!(
                        peer = %self.peer, address,
                        "the peer sends no reports: its release is too old, or another program \
                         has its address"
                    );
                }
                Err(Polled::NoReport.into())
            }
            Ok(Err(_)) => {
                self.login = connector.log_in();
                Err(unreachable())
            }
            Err(_) => Err(unreachable()),
        };
        if connector.has_met_stranger() {
            // A stranger is no member, but it can tell whether another cluster still serves.
            let is_ignored = ours.is_some() && self.network.is_closed();
            return if is_ignored { Err(unreachable()) } else { result };
        }
        let is_peer = result.as_ref().is_ok_and(|answer| {
            let clusters = answer.cluster.zip(ours);
            answer.node == self.peer && clusters.is_none_or(|(theirs, ours)| theirs == ours)
        });
        connector.record_answer(is_peer);
        self.connector = is_peer.then_some(connector);
        result
    }
}

pub(crate) fn service(
    node: NodeId,
    network: Arc<Network>,
    events: mpsc::Sender<ReportEvent>,
) -> ReportsServer<ReportService> {
    ReportsServer::new(ReportService { node, network, events })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Answers polls with a report from the event loop.
#[derive(Debug)]
pub(crate) struct ReportService {
    node: NodeId,
    network: Arc<Network>,
    events: mpsc::Sender<ReportEvent>,
}

#[tonic::async_trait]
impl Reports for ReportService {
    async fn get_report(
        &self,
        request: Request<proto::ReportRequest>,
    ) -> Result<Response<proto::Report>, Status> {
        let is_stranger = request.extensions().get::<Trust>() == Some(&Trust::Stranger);
        let (identity, request) = (Identity::of(&request), request.into_inner());
        if let Ok(sender) = request.node.parse() {
            identity.check_sender(sender)?;
            if self.network.is_cut(sender) {
                return Err(Status::unavailable("the playground has cut this link"));
            }
        }
        // A replacement's poll applies to every node of the old cluster, whichever one it names.
        let has_timeline = request.standing.as_ref().is_some_and(|it| it.timeline.is_some());
        let is_fence = request.cluster.is_empty() && has_timeline;
        let caller =
            decode_caller(&request).filter(|_| is_fence || request.recipient == self.node.as_str());
        // A replacement from an old backup may lack the password, and must still stop this cluster.
        let caller = caller.filter(|_| is_fence || !(is_stranger && self.network.is_closed()));
        let ((reply, report), is_steady) = (oneshot::channel(), request.steady);
        // If the event loop has ended, the sender is dropped, and the next line fails.
        let _ = self.events.send(ReportEvent::Requested { caller, is_steady, reply }).await;
        let report =
            report.await.map_err(|_| Status::unavailable("the node is starting or stopping"))?;
        Ok(Response::new(encode(report)))
    }
}
