//! The receiving side: the gRPC service, and the way of an answer back to the call that waits for
//! it.
//!
//! The core answers when it can, often only after its disk did; a call waits meanwhile in
//! `Responses`. An answer that finds no call is dropped: the network may do the same.

use std::sync::{Arc, Mutex};

use raftkv_storage::background::{Due, Pace};
use raftkv_storage::snapshot::SnapshotReceiver;
use raftkv_storage::types::{NodeId, SnapshotMeta, Term};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::events::Inbound;
use super::incoming::{Event, Incoming};
use super::parts::Assembly;
use super::responses::{AppendResponse, lock};
use super::shared::{Shared, stopping};
use super::wire::{self, Header, Malformed, proto};
use crate::persist::ReceivedSnapshot;
use crate::raft::{Envelope, Message};
use proto::raft_server::{Raft, RaftServer};

/// Answers that wait for a stream; a leader that does not read them loses them, and asks again.
const RESPONSES_MAX: usize = 4096;
/// Chunks of a snapshot on the way to the disk.
const CHUNKS_WAITING_MAX: usize = 4;
/// For so many times as long as a chunk takes, to come and to be worked on, a follower rests if the
/// leader does not ask it to hurry: the leader has clients, and so may others on the same machine.
const RECEIVING_RESTS: u32 = 5;

/// The gRPC service of a node.
pub type Server = RaftServer<Service>;

/// Implements the calls of `proto/raft.proto`.
#[derive(Debug)]
pub struct Service {
    shared: Arc<Shared>,
    /// One snapshot is received at a time: each costs a file and a keyspace.
    receiving: Arc<Semaphore>,
    /// The term of the latest transfer. Dropping the sender cancels that transfer.
    transfer: Mutex<Option<(Term, oneshot::Sender<()>)>>,
}

pub(super) fn server(shared: Arc<Shared>) -> Server {
    let receiving = Arc::new(Semaphore::new(1));
    let bytes_max = shared.message_bytes_max;
    RaftServer::new(Service { shared, receiving, transfer: Mutex::default() })
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(bytes_max)
}

/// Checks who sends into a leader's stream; the first message says where its answers go. Any
/// other does so, too, if nothing is known: that of an older stream may have come later, and
/// that stream has ended.
fn admit(
    shared: &Shared,
    header: Header,
    responses: &mpsc::Sender<AppendResponse>,
    leader: &mut Option<NodeId>,
) -> Result<(), Status> {
    shared.check(header)?;
    if leader.is_some_and(|leader| leader != header.from) {
        return Err(Status::invalid_argument("the sender of a stream cannot change"));
    }
    let is_new = leader.replace(header.from).is_none();
    shared.responses.register_stream(header.from, responses, is_new);
    Ok(())
}

/// Hands the core a leader's stream, and fails with what is wrong with it.
async fn receive_appends(
    shared: &Shared,
    mut inbound: Incoming<proto::AppendEntriesRequest>,
    responses: &mpsc::Sender<AppendResponse>,
    leader: &mut Option<NodeId>,
) -> Result<(), Status> {
    let mut said = None;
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
        // What only a newer version says is as good as lost.
        if request.message.is_none() {
            continue;
        }
        if let Some(proto::append_entries_request::Message::Part(part)) = request.message {
            let header = Header::decode(request.header.clone()).map_err(malformed)?;
            admit(shared, header, responses, leader)?;
            latest = Some(header);
            request.message = assembly.add(part).map_err(malformed)?;
            if request.message.is_none() {
                report_progress(shared, latest).await?;
                continue;
            }
        }
        let (header, envelope, silent) = wire::decode_append_entries(request).map_err(malformed)?;
        admit(shared, header, responses, leader)?;
        latest = Some(header);
        shared.deliver(Inbound::Message(envelope)).await?;
        // After the heartbeat itself: by that the core knows whether this is the leader.
        let says = silent.map(|members| (header.term, members));
        if says.is_some() && says != said {
            said.clone_from(&says);
            let (term, members) = says.unwrap_or_default();
            shared.deliver(Inbound::Silent { from: header.from, term, members }).await?;
        }
    }
}

/// Tells Raft that data from a leader is arriving. Once its AppendEntries stream has ended, the
/// data may be draining from a buffer and must not delay an election.
async fn report_progress(shared: &Shared, sender: Option<Header>) -> Result<(), Status> {
    let sender = sender.filter(|header| shared.responses.has_stream(header.from));
    let Some(Header { from, term, .. }) = sender else { return Ok(()) };
    shared.deliver(Inbound::Receiving { from, term }).await
}

/// Waits for the next chunk of a snapshot for as long as its bytes keep arriving.
async fn next_chunk(
    shared: &Shared,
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
        let request = request.into_inner();
        let pre = request.pre;
        let (header, envelope) = wire::decode_request_vote(request).map_err(malformed)?;
        self.shared.check(header)?;
        let answer = self.shared.responses.expect_vote(header.from, pre);
        self.shared.deliver(Inbound::Message(envelope)).await?;
        let answer = answer.await.map_err(|_| Status::aborted("no answer"))?;
        Ok(Response::new(answer))
    }

    async fn append_entries(
        &self,
        request: Request<Streaming<proto::AppendEntriesRequest>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        let inbound = Incoming::new(request, self.shared.timeouts.progress());
        let (sender, receiver) = mpsc::channel(RESPONSES_MAX);
        let shared = Arc::clone(&self.shared);
        // The client sees the stream open only when this returns: the messages are read in a task
        // of their own.
        tokio::spawn(async move {
            let mut leader = None;
            let received = tokio::select! {
                received = receive_appends(&shared, inbound, &sender, &mut leader) => received,
                // The loop has ended. A leader that waits for an answer may have nothing more to
                // send, by which it would find out.
                () = shared.inbound.closed() => Err(stopping()),
            };
            if let Err(status) = received {
                tracing::debug!(reason = status.message(), "stream from a peer ended");
                let _ = sender.try_send(Err(status));
            }
            // One that the leader has opened meanwhile is none of ours.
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
        let mut inbound = Incoming::new(request, self.shared.timeouts.progress());
        let first = next_chunk(&self.shared, &mut inbound, None).await?;
        let first = first.ok_or_else(|| malformed(Malformed("no chunk")))?;
        let header = Header::decode(first.header.clone()).map_err(malformed)?;
        self.shared.check(header)?;
        let meta = wire::decode_snapshot_meta(first.meta.clone()).map_err(malformed)?;
        let (permit, superseded) = self.begin_transfer(header.term).await?;
        tracing::info!(from = %header.from, snapshot = %meta.last, "receiving snapshot");
        let received = tokio::select! {
            received = self.receive_snapshot(header, meta, first, inbound, permit) => received,
            _ = superseded => Err(Status::aborted("superseded by a newer snapshot transfer")),
        };
        let snapshot = received.inspect_err(|status| {
            // The leader tells it too, but whose disk is full is looked at here.
            tracing::error!(from = %header.from, reason = status.message(), "no snapshot received");
        })?;
        let answer = self.shared.responses.expect_install(header.from);
        self.shared.deliver(Inbound::Snapshot(Box::new(snapshot))).await?;
        let answer = tokio::time::timeout(self.shared.timeouts.install(), answer)
            .await
            .map_err(|_| Status::deadline_exceeded("the snapshot was not installed in time"))?;
        Ok(Response::new(answer.map_err(|_| Status::aborted("the snapshot was not needed"))?))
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

    /// Writes the chunks into a file beside the others, verifies it, and rebuilds the keyspace from
    /// it: all away from the runtime, and before the core hears of it.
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
        let writing = tokio::task::spawn_blocking(move || {
            let mut file = SnapshotReceiver::create(&dir, &meta)?;
            let mut done = false;
            let due = Due::default();
            // Of how many bytes is not known; it rests, or it does not.
            let mut pace = Pace::new(due.clone(), 0).with_rests(RECEIVING_RESTS);
            while let Some(chunk) = chunks.blocking_recv() {
                file.write(chunk.offset, &chunk.data)?;
                done = chunk.done;
                if chunk.hurry {
                    due.set_all();
                } else {
                    due.set_none();
                }
                pace.rest_after(chunk.data.len());
            }
            if !done {
                return Ok(None);
            }
            let message = Message::InstallSnapshot { meta };
            let envelope =
                Envelope { from: header.from, to: header.to, term: header.term, message };
            // Decoding is not throttled: the leader can no longer signal urgency. The permit
            // stays with the snapshot even if the call is cancelled.
            ReceivedSnapshot::finish(file, envelope, permit).map(Some)
        });
        let mut next = Some(first);
        while let Some(chunk) = next {
            let done = chunk.done;
            // A writer that gave up is asked below for its reason.
            if sender.send(chunk).await.is_err() || done {
                break;
            }
            next = next_chunk(&self.shared, &mut inbound, Some(header)).await?;
        }
        drop(sender);
        let written = writing.await.map_err(|error| Status::internal(error.to_string()))?;
        written
            .map_err(|error| Status::internal(error.to_string()))?
            .ok_or_else(|| Status::cancelled("the snapshot broke off"))
    }
}
