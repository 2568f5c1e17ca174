//! The gRPC service: validates incoming Raft messages and snapshots, and delivers them to the event
//! loop.

use std::io;
use std::sync::{Arc, Mutex};

use proto::raft_server::{Raft, RaftServer};
use raftkv_raft::Message;
use raftkv_replica::persist::{ReceivedSnapshot, restore};
use raftkv_storage::background::{Schedule, Throttle};
use raftkv_storage::members::Incarnation;
use raftkv_storage::snapshot::SnapshotReceiver;
use raftkv_storage::types::{NodeId, SnapshotMeta, Term};
use raftkv_support::task;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, error, info};

use crate::connection::identity::Identity;
use crate::connection::incoming::{Event, Incoming};
use crate::connection::responses::{AppendResponse, lock};
use crate::events::Inbound;
use crate::shared::{TransportState, stopping};
use crate::wire::parts::Assembly;
use crate::wire::{self, Header, Malformed, proto};

/// The response queue of a stream. On overflow, responses are dropped and the leader retransmits.
const RESPONSES_MAX: usize = 4096;
/// The most snapshot chunks that may wait to be written.
const CHUNKS_WAITING_MAX: usize = 4;
/// Unless a transfer is urgent, the follower leaves its disk idle for this many times as long as it
/// uses it. It writes and reads each chunk, and the leader only reads it, so a leader with an equal
/// disk keeps most of it for its clients. A link that is slower than that is used in full.
const THROTTLE_FACTOR: u32 = 1;

/// The gRPC service of a node.
pub type Server = RaftServer<Service>;

/// Implements the calls of `proto/raft.proto`.
#[derive(Debug)]
pub struct Service {
    shared: Arc<TransportState>,
    /// One snapshot is received at a time: each costs a file and a keyspace.
    receiving: Arc<Semaphore>,
    /// The term of the latest transfer. Dropping the sender cancels that transfer.
    transfer: Mutex<Option<(Term, oneshot::Sender<()>)>>,
}

pub(crate) fn server(shared: Arc<TransportState>) -> Server {
    let receiving = Arc::new(Semaphore::new(1));
    let bytes_max = shared.message_bytes_max;
    RaftServer::new(Service { shared, receiving, transfer: Mutex::default() })
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(bytes_max)
}

/// Checks the sender of a stream message, and registers the stream for responses. Later messages
/// register it again if needed: a delayed older stream may have replaced it and then ended.
fn admit(
    shared: &TransportState,
    identity: &Identity,
    header: Header,
    sender: Incarnation,
    responses: &mpsc::Sender<AppendResponse>,
    leader: &mut Option<NodeId>,
) -> Result<(), Status> {
    identity.check_sender(header.from)?;
    shared.check(header, sender)?;
    if leader.is_some_and(|leader| leader != header.from) {
        return Err(Status::invalid_argument("the sender of a stream cannot change"));
    }
    let is_new = leader.replace(header.from).is_none();
    shared.responses.register_stream(header.from, responses, is_new);
    Ok(())
}

/// Delivers a leader's stream to the event loop until it ends or a message is invalid.
async fn receive_appends(
    shared: &TransportState,
    identity: &Identity,
    mut inbound: Incoming<proto::AppendEntriesRequest>,
    responses: &mpsc::Sender<AppendResponse>,
    leader: &mut Option<NodeId>,
) -> Result<(), Status> {
    let mut last_reported = None;
    let mut assembly = Assembly::new(shared.message_bytes_max);
    let mut latest = None;
    loop {
        let mut request = match inbound.next().await? {
            Event::Message(request) => request,
            Event::Progress => {
                report_progress(shared, latest).await?;
                continue;
            }
            Event::End => return Ok(()),
        };
        // Treat a message type from a newer release as lost.
        if request.message.is_none() {
            continue;
        }
        let sender = wire::incarnation(request.header.as_ref());
        if let Some(proto::append_entries_request::Message::Part(part)) = request.message {
            let header = Header::decode(request.header.clone()).map_err(malformed)?;
            admit(shared, identity, header, sender, responses, leader)?;
            latest = Some(header);
            request.message = assembly.add(part).map_err(malformed)?;
            if request.message.is_none() {
                report_progress(shared, latest).await?;
                continue;
            }
        }
        let (header, envelope, silent) = wire::decode_append_entries(request).map_err(malformed)?;
        admit(shared, identity, header, sender, responses, leader)?;
        latest = Some(header);
        shared.deliver(Inbound::Message(envelope)).await?;
        // Sent after the heartbeat, from which Raft learns the leader's id.
        let reported = silent.map(|members| (header.term, members));
        if reported.is_some() && reported != last_reported {
            last_reported.clone_from(&reported);
            let (term, members) = reported.unwrap_or_default();
            shared.deliver(Inbound::Silent { from: header.from, term, members }).await?;
        }
    }
}

/// Tells Raft that data from a leader is arriving. Once its AppendEntries stream has ended, the
/// data may be draining from a buffer and must not delay an election.
async fn report_progress(shared: &TransportState, sender: Option<Header>) -> Result<(), Status> {
    let sender = sender.filter(|header| shared.responses.has_stream(header.from));
    let Some(Header { from, term, .. }) = sender else { return Ok(()) };
    shared.deliver(Inbound::Receiving { from, term }).await
}

/// Waits for the next chunk of a snapshot for as long as its bytes keep arriving.
async fn next_chunk(
    shared: &TransportState,
    inbound: &mut Incoming<proto::InstallSnapshotRequest>,
    sender: Option<Header>,
) -> Result<Option<proto::InstallSnapshotRequest>, Status> {
    let stall = shared.timeouts.stall();
    let stalled = |_| Status::deadline_exceeded(format!("no snapshot data for {stall:?}"));
    loop {
        match tokio::time::timeout(stall, inbound.next()).await.map_err(stalled)?? {
            Event::Message(chunk) => return Ok(Some(chunk)),
            Event::Progress => report_progress(shared, sender).await?,
            Event::End => return Ok(None),
        }
    }
}

fn malformed(malformed: Malformed) -> Status {
    Status::invalid_argument(malformed.to_string())
}

#[tonic::async_trait]
impl Raft for Service {
    type AppendEntriesStream = ReceiverStream<AppendResponse>;

    async fn request_vote(
        &self,
        request: Request<proto::RequestVoteRequest>,
    ) -> Result<Response<proto::RequestVoteResponse>, Status> {
        let (identity, request) = (Identity::of(&request), request.into_inner());
        let (pre, sender) = (request.pre, wire::incarnation(request.header.as_ref()));
        let (header, envelope) = wire::decode_request_vote(request).map_err(malformed)?;
        identity.check_sender(header.from)?;
        self.shared.check(header, sender)?;
        let response = self.shared.responses.expect_vote(header.from, pre);
        self.shared.deliver(Inbound::Message(envelope)).await?;
        let response =
            response.await.map_err(|_| Status::aborted("the vote request was dropped"))?;
        Ok(Response::new(response))
    }

    async fn append_entries(
        &self,
        request: Request<Streaming<proto::AppendEntriesRequest>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        let identity = Identity::of(&request);
        let inbound = Incoming::new(request, self.shared.timeouts.progress());
        let (sender, receiver) = mpsc::channel(RESPONSES_MAX);
        let shared = Arc::clone(&self.shared);
        // The client sees the stream open only when this call returns, so a separate task reads the
        // messages.
        task::spawn(async move {
            let mut leader = None;
            let received = tokio::select! {
                ended = receive_appends(&shared, &identity, inbound, &sender, &mut leader) => ended,
                // The event loop has ended. End the stream, because a leader that awaits a response
                // may send nothing more and would not notice.
                () = shared.inbound.closed() => Err(stopping()),
            };
            if let Err(status) = received {
                debug!(reason = status.message(), "stream from a peer ended");
                let _ = sender.try_send(Err(status));
            }
            // Do not report the end if the leader has opened a newer stream.
            if let Some(leader) = leader
                && shared.responses.end_stream(leader, &sender)
            {
                let _ = shared.deliver(Inbound::StreamEnded(leader)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::InstallSnapshotRequest>>,
    ) -> Result<Response<proto::InstallSnapshotResponse>, Status> {
        let identity = Identity::of(&request);
        let mut inbound = Incoming::new(request, self.shared.timeouts.progress());
        let first = next_chunk(&self.shared, &mut inbound, None).await?;
        let first = first.ok_or_else(|| malformed(Malformed("no chunk")))?;
        let header = Header::decode(first.header.clone()).map_err(malformed)?;
        identity.check_sender(header.from)?;
        self.shared.check(header, wire::incarnation(first.header.as_ref()))?;
        let meta = wire::decode_snapshot_meta(first.meta.clone()).map_err(malformed)?;
        let (permit, superseded) = self.begin_transfer(header.term).await?;
        info!(from = %header.from, snapshot = %meta.last, "receiving snapshot");
        let received = tokio::select! {
            received = self.receive_snapshot(header, meta, first, inbound, permit) => received,
            _ = superseded => Err(Status::aborted("superseded by a newer snapshot transfer")),
        };
        let snapshot = received.inspect_err(|status| {
            // The leader logs this too, but the cause, such as a full disk, is often local.
            error!(
                from = %header.from, reason = status.message(),
                "transfer failed; no snapshot received"
            );
        })?;
        let response = self.shared.responses.expect_install(header.from);
        self.shared.deliver(Inbound::Snapshot(Box::new(snapshot))).await?;
        let response = tokio::time::timeout(self.shared.timeouts.install(), response)
            .await
            .map_err(|_| Status::deadline_exceeded("the snapshot was not installed in time"))?;
        Ok(Response::new(response.map_err(|_| Status::aborted("the snapshot was not needed"))?))
    }
}

impl Service {
    /// Takes the slot for receiving a snapshot. A leader sends one at a time, so a transfer of the
    /// same or an earlier term is obsolete and is cancelled. The receiver signals cancellation.
    async fn begin_transfer(
        &self,
        term: Term,
    ) -> Result<(OwnedSemaphorePermit, oneshot::Receiver<()>), Status> {
        lock(&self.transfer).take_if(|(current, _)| *current <= term);
        let slot = Arc::clone(&self.receiving).acquire_owned();
        let Ok(Ok(slot)) = tokio::time::timeout(self.shared.timeouts.call(), slot).await else {
            return Err(Status::resource_exhausted("a snapshot is being received already"));
        };
        let (cancel, cancelled) = oneshot::channel();
        *lock(&self.transfer) = Some((term, cancel));
        Ok((slot, cancelled))
    }

    /// Writes the chunks to a temporary file, which `persist` verifies and decodes as it grows.
    /// That happens on a worker thread, and before Raft sees the snapshot.
    async fn receive_snapshot(
        &self,
        header: Header,
        meta: SnapshotMeta,
        first: proto::InstallSnapshotRequest,
        mut inbound: Incoming<proto::InstallSnapshotRequest>,
        permit: OwnedSemaphorePermit,
    ) -> Result<ReceivedSnapshot, Status> {
        let (sender, mut chunks) =
            mpsc::channel::<proto::InstallSnapshotRequest>(CHUNKS_WAITING_MAX);
        let dir = self.shared.snapshot_dir.clone();
        let writing = task::spawn_blocking(move || {
            let (due, mut is_done) = (Schedule::default(), false);
            // The total size is unknown, so throttling is either on or off.
            let mut throttle = Throttle::new(due.clone(), 0).with_sleep_ratio(THROTTLE_FACTOR);
            let next_chunk = move |busy| {
                if is_done {
                    return Ok(None);
                }
                let chunk = chunks.blocking_recv().ok_or(io::ErrorKind::ConnectionAborted)?;
                is_done = chunk.done;
                if chunk.hurry {
                    due.set_all_due();
                } else {
                    due.set_nothing_due();
                }
                throttle.pause_after_io(chunk.data.len(), busy);
                Ok(Some((chunk.offset, chunk.data)))
            };
            let decoded = SnapshotReceiver::create(&dir, &meta)?.finish_from(next_chunk, restore);
            let envelope = header.envelope(Message::InstallSnapshot { meta });
            // The permit stays with the snapshot even if the call is cancelled.
            decoded.map(|decoded| ReceivedSnapshot::new(decoded, envelope, permit))
        });
        let mut chunk = first;
        loop {
            let is_done = chunk.done;
            // If the writer has failed, its error is collected below.
            if sender.send(chunk).await.is_err() || is_done {
                break;
            }
            let next = next_chunk(&self.shared, &mut inbound, Some(header)).await?;
            chunk = next.ok_or_else(|| {
                Status::cancelled("the snapshot stream ended before its last chunk")
            })?;
        }
        let written = writing.await.map_err(|error| Status::internal(error.to_string()))?;
        written.map_err(|error| Status::internal(error.to_string()))
    }
}
