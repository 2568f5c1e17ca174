//! The gRPC client for one peer: its AppendEntries stream, vote calls and snapshot transfers.
//!
//! A task opens the stream on demand and reconnects with exponential backoff. When the stream
//! breaks, the messages in flight are lost. Raft is notified ([`Inbound::Unreachable`]) and resumes
//! from the last entry that the follower acknowledged.

mod codec;
mod resume;
mod sent;
mod snapshot;

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use hyper::http::uri::PathAndQuery;
use proto::raft_client::RaftClient;
use raftkv_raft::{Envelope, Message};
use raftkv_replica::persist::DisklessSnapshot;
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_support::task;
use raftkv_support::vital::vital;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tracing::{debug, info, warn};

use codec::{AppendCodec, Request};
use sent::Sent;

use crate::connection::connector::Connector;
use crate::connection::responses::lock;
use crate::events::Inbound;
use crate::shared::{CLUSTER_METADATA, TransportState};
use crate::wire::{self, proto};

/// The gRPC path of AppendEntries, called directly: the generated client takes no custom codec.
const APPEND_ENTRIES: &str = "/raftkv.raft.v1.Raft/AppendEntries";
/// The capacity of the stream's queue. Raft's flow control keeps the queue far shorter.
const STREAM_MESSAGES_MAX: usize = 1024;
/// The most pre-vote calls in flight to one peer. A server that times out asks again.
const VOTE_CALLS_MAX: usize = 4;
/// A peer is reported unreachable after this many consecutive failed vote calls. Fewer are normal
/// for a peer that starts late, or for a leader that has just failed.
const VOTES_MISSED: u32 = 5;
/// The delay before a broken stream is reopened. It doubles after each failure, up to the maximum.
const BACKOFF: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(25)..=Duration::from_millis(400);
/// The delay before a failed snapshot transfer is reported to Raft, which then retries.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);
/// How long the stream to a removed peer stays open. Its end would make the peer forget the leader,
/// to which it redirects its last clients.
const LINGER: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) struct Peer(Arc<PeerLink>);

#[derive(Debug)]
struct PeerLink {
    id: NodeId,
    connector: Connector,
    stream: Mutex<AppendStream>,
    sent: Mutex<Sent>,
    /// Passes the queue of a new stream to the task that opens it.
    wanted: mpsc::UnboundedSender<mpsc::Receiver<Request>>,
    votes: Arc<Semaphore>,
    /// The latest call for a vote, as opposed to a pre-vote.
    vote_call: Mutex<Option<AbortHandle>>,
    votes_missed: AtomicU32,
    /// Whether the peer has been logged as unreachable.
    is_reported: AtomicBool,
    sends_snapshot: AtomicBool,
    /// Whether the latest snapshot transfer was diskless, and has failed.
    has_diskless_failed: AtomicBool,
    is_retired: watch::Sender<bool>,
    runtime: Handle,
}

/// The state of the AppendEntries stream. A new leader's first messages are queued while it
/// connects.
#[derive(Debug)]
enum AppendStream {
    /// There is no stream. The next message opens one.
    Closed,
    /// Messages are queued, also while the stream is still connecting.
    Open(mpsc::Sender<Request>),
    /// The stream broke. Messages are dropped until the backoff ends.
    Broken,
}

impl Peer {
    /// Starts the task that keeps the stream open, until the transport ends or retires the peer.
    pub(crate) fn start(id: NodeId, endpoint: Endpoint, shared: &Arc<TransportState>) -> Self {
        let _context = shared.runtime.enter();
        let (wanted, queues) = mpsc::unbounded_channel();
        let link = Arc::new(PeerLink {
            id,
            connector: shared.connector(id, endpoint),
            stream: Mutex::new(AppendStream::Closed),
            sent: Mutex::default(),
            wanted,
            votes: Arc::new(Semaphore::new(VOTE_CALLS_MAX)),
            vote_call: Mutex::default(),
            votes_missed: AtomicU32::new(0),
            is_reported: AtomicBool::new(false),
            sends_snapshot: AtomicBool::new(false),
            has_diskless_failed: AtomicBool::new(false),
            is_retired: watch::Sender::new(false),
            runtime: Handle::current(),
        });
        let (peer, shared) = (Self(Arc::clone(&link)), Arc::downgrade(shared));
        task::spawn(vital("replication", async move {
            tokio::select! {
                () = link.keep_stream(shared.clone(), queues) => {}
                () = link.linger(shared) => {}
            }
        }));
        peer
    }

    pub(crate) fn is_at(&self, endpoint: &Endpoint) -> bool {
        self.0.connector.is_at(endpoint)
    }

    /// Ends the tasks of a peer that was removed or has moved.
    pub(crate) fn retire(self) {
        self.0.is_retired.send_replace(true);
    }

    /// Returns the record of the entries that the stream has carried.
    pub(crate) fn sent(&self) -> MutexGuard<'_, Sent> {
        lock(&self.0.sent)
    }

    /// Queues a message, and opens the stream if it is closed. Drops the message if the stream is
    /// full or broken.
    pub(crate) fn send_append(&self, request: Request) {
        let mut stream = lock(&self.0.stream);
        if let AppendStream::Closed = *stream {
            let (sender, receiver) = mpsc::channel(STREAM_MESSAGES_MAX);
            *stream = AppendStream::Open(sender);
            let _ = self.0.wanted.send(receiver);
        }
        if let AppendStream::Open(sender) = &*stream {
            // Raft retransmits a dropped message.
            let _ = sender.try_send(request);
        }
    }

    /// Asks for a vote in a call of its own. A request for a real vote cancels the previous one, so
    /// that no vote from before the last timeout is counted (`raft/election/slow_disk.rs`).
    pub(crate) fn send_vote(
        &self,
        shared: &Arc<TransportState>,
        request: proto::RequestVoteRequest,
    ) -> Option<AbortHandle> {
        let is_pre_vote = request.pre;
        let permit = is_pre_vote.then(|| Arc::clone(&self.0.votes).try_acquire_owned());
        let permit = permit.transpose().ok()?;
        let (link, shared) = (Arc::clone(&self.0), Arc::clone(shared));
        let call = task::spawn_on(&self.0.runtime, async move {
            let _permit = permit;
            let mut client = RaftClient::new(link.connector.channel());
            let answer =
                tokio::time::timeout(shared.timeouts.call(), client.request_vote(request)).await;
            match answer {
                Ok(Ok(response)) => {
                    link.note_reachable();
                    let sender = wire::incarnation(response.get_ref().header.as_ref());
                    match wire::decode_request_vote_response(response.into_inner()) {
                        Ok(decoded) => shared.deliver_from(link.id, sender, decoded).await,
                        Err(malformed) => {
                            warn!(peer = %link.id, %malformed, "invalid vote response")
                        }
                    }
                }
                Ok(Err(status)) => {
                    link.note_missed_vote(&status);
                    link.connector.note_failure();
                    link.report(&shared, &status).await;
                }
                Err(_) => {
                    link.note_missed_vote(&Status::unavailable("vote request timed out"));
                    link.connector.note_timeout();
                    debug!(peer = %link.id, "vote request timed out");
                }
            }
        });
        if !is_pre_vote && let Some(previous) = lock(&self.0.vote_call).replace(call.abort_handle())
        {
            previous.abort();
        }
        Some(call.abort_handle())
    }

    /// Streams a snapshot on a connection of its own, unless that is under way already.
    pub(crate) fn send_snapshot(
        &self,
        shared: &Arc<TransportState>,
        envelope: Envelope,
        diskless: Option<DisklessSnapshot>,
    ) {
        if self.0.sends_snapshot.swap(true, Ordering::AcqRel) {
            return;
        }
        let (link, shared) = (Arc::clone(&self.0), Arc::clone(shared));
        task::spawn_on(
            &self.0.runtime,
            vital("snapshot-sender", async move {
                let answer = tokio::select! {
                    answer = link.stream_snapshot(&shared, &envelope, diskless) => answer,
                    () = shared.stop_snapshots.notified() => {
                        Err(Status::cancelled("not the leader"))
                    }
                    () = link.retired() => {
                        Err(Status::cancelled("the peer was removed or has moved"))
                    }
                };
                if let Err(status) = &answer {
                    warn!(peer = %link.id, error = reason(status), "snapshot not sent");
                    link.report(&shared, status).await;
                    tokio::time::sleep(SNAPSHOT_RETRY).await;
                }
                link.sends_snapshot.store(false, Ordering::Release);
                let delivered = answer.is_ok();
                let _ = shared.inbound.send(Inbound::SnapshotSent { to: link.id, delivered }).await;
                let sender =
                    wire::incarnation(answer.as_ref().ok().and_then(|it| it.header.as_ref()));
                match answer.map(wire::decode_install_snapshot_response) {
                    Ok(Ok(decoded)) => shared.deliver_from(link.id, sender, decoded).await,
                    Ok(Err(malformed)) => {
                        warn!(peer = %link.id, %malformed, "invalid snapshot response")
                    }
                    Err(_) => {}
                }
            }),
        );
    }
}

/// Reports a failed transfer to a peer without a route. Raft waits for a report of each one.
pub(crate) fn fail_snapshot(shared: &TransportState, to: NodeId) {
    debug!(peer = %to, "snapshot not sent: the address is unknown or the link is cut");
    let inbound = shared.inbound.clone();
    task::spawn_on(&shared.runtime, async move {
        tokio::time::sleep(SNAPSHOT_RETRY).await;
        let _ = inbound.send(Inbound::SnapshotSent { to, delivered: false }).await;
    });
}

impl PeerLink {
    /// Opens the stream whenever a message waits, until the transport is dropped.
    async fn keep_stream(
        self: &Arc<Self>,
        shared: Weak<TransportState>,
        mut queues: mpsc::UnboundedReceiver<mpsc::Receiver<Request>>,
    ) {
        let mut backoff = *BACKOFF.start();
        while let Some(messages) = queues.recv().await {
            let Some(shared) = shared.upgrade() else { return };
            // Run the stream in its own task, so that a response does not wake the `select!` below.
            let (link, state, mut task) = (Arc::clone(self), Arc::clone(&shared), JoinSet::new());
            task.spawn(async move {
                let mut has_answered = false;
                let Err(status) = link.run_stream(&state, messages, &mut has_answered).await;
                (status, has_answered)
            });
            let (status, has_answered) = tokio::select! {
                Some(ended) = task.join_next() => match ended {
                    Ok(ended) => ended,
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Err(_) => return,
                },
                // The event loop has ended. Close the stream now, so that followers need not wait
                // for the process to exit.
                () = shared.inbound.closed() => return,
            };
            *lock(&self.stream) = AppendStream::Broken;
            self.connector.note_failure();
            if *self.is_retired.borrow() {
                // Raft has been told, and may be using another link to this peer by now.
                return std::future::pending().await;
            }
            self.note_unreachable(&status);
            self.report(&shared, &status).await;
            if shared.inbound.send(Inbound::Unreachable(self.id)).await.is_err() {
                return;
            }
            drop(shared);
            // Reconnect quickly to a peer that has answered.
            if has_answered {
                backoff = *BACKOFF.start();
            }
            tokio::time::sleep(backoff).await;
            *lock(&self.sent) = Sent::default();
            *lock(&self.stream) = AppendStream::Closed;
            backoff = (backoff * 2).min(*BACKOFF.end());
        }
    }

    async fn retired(&self) {
        let _ = self.is_retired.subscribe().wait_for(|is_retired| *is_retired).await;
    }

    /// Returns [`LINGER`] after the peer was retired. The messages in flight count as lost.
    async fn linger(&self, shared: Weak<TransportState>) {
        self.retired().await;
        if let Some(shared) = shared.upgrade() {
            let _ = shared.inbound.send(Inbound::Unreachable(self.id)).await;
        }
        tokio::time::sleep(LINGER).await;
    }

    fn note_unreachable(&self, status: &Status) {
        if !self.is_reported.swap(true, Ordering::Relaxed) {
            warn!(peer = %self.id, reason = reason(status), "peer unreachable");
        }
    }

    fn note_missed_vote(&self, status: &Status) {
        if self.votes_missed.fetch_add(1, Ordering::Relaxed) + 1 >= VOTES_MISSED {
            self.note_unreachable(status);
        }
    }

    fn note_reachable(&self) {
        self.votes_missed.store(0, Ordering::Relaxed);
        if self.is_reported.swap(false, Ordering::Relaxed) {
            info!(peer = %self.id, "peer reachable again");
        }
    }

    /// Opens the stream and delivers the responses until it breaks.
    async fn run_stream(
        &self,
        shared: &TransportState,
        messages: mpsc::Receiver<Request>,
        has_answered: &mut bool,
    ) -> Result<Infallible, Status> {
        let mut client = Grpc::new(self.connector.channel())
            .max_decoding_message_size(shared.message_bytes_max)
            .max_encoding_message_size(shared.message_bytes_max);
        let opening = async {
            client.ready().await.map_err(|error| Status::from_error(error.into()))?;
            let request = tonic::Request::new(ReceiverStream::new(messages));
            let path = PathAndQuery::from_static(APPEND_ENTRIES);
            client.streaming(request, path, AppendCodec::default()).await
        };
        let mut responses = self.connector.open_stream(opening).await?.into_inner();
        while let Some(answer) = responses.message().await? {
            // Treat a message type from a newer release as lost.
            let Some(((header, sender), message)) = answer else { continue };
            if matches!(message, Message::AppendEntriesRejected { .. }) {
                *lock(&self.sent) = Sent::default();
            }
            *has_answered = true;
            self.note_reachable();
            shared.deliver_from(self.id, sender, (header, header.envelope(message))).await;
        }
        Err(Status::aborted("the peer closed the stream"))
    }

    /// Streams a snapshot and waits until it is installed. The attempt after a failed diskless one
    /// sends the file, which the leader can do with any amount of free memory.
    async fn stream_snapshot(
        &self,
        shared: &Arc<TransportState>,
        envelope: &Envelope,
        diskless: Option<DisklessSnapshot>,
    ) -> Result<proto::InstallSnapshotResponse, Status> {
        let has_failed = self.has_diskless_failed.swap(false, Ordering::Relaxed);
        let diskless = diskless.filter(|_| !has_failed && !*shared.is_memory_short.borrow());
        let is_diskless = diskless.is_some();
        let answer = snapshot::send(&self.connector, shared, envelope, diskless).await;
        self.has_diskless_failed.store(is_diskless && answer.is_err(), Ordering::Relaxed);
        answer
    }

    /// Notifies the event loop if the peer has rejected this node's cluster id.
    async fn report(&self, shared: &TransportState, status: &Status) {
        let cluster = status.metadata().get(CLUSTER_METADATA).and_then(|value| value.to_str().ok());
        let Some(cluster) = cluster.and_then(|hex| u128::from_str_radix(hex, 16).ok()) else {
            return;
        };
        let foreign = Inbound::Foreign { peer: self.id, cluster: ClusterId(cluster) };
        let _ = shared.inbound.send(foreign).await;
    }
}

/// Returns the message of a status, followed by its root cause.
fn reason(status: &Status) -> String {
    let mut cause = std::error::Error::source(status);
    while let Some(deeper) = cause.and_then(std::error::Error::source) {
        cause = Some(deeper);
    }
    let message = status.message();
    match cause.map(ToString::to_string) {
        Some(cause) if !message.contains(&cause) => format!("{message}: {cause}"),
        _ => message.to_owned(),
    }
}
