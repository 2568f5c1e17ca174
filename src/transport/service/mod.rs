//! The gRPC service: validates incoming Raft messages and snapshots, and delivers them to the event
//! loop.

mod snapshot;

use std::sync::Arc;

use proto::raft_server::{Raft, RaftServer};
use raftkv_storage::members::Incarnation;
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;

use snapshot::{Transfers, next_chunk};

use crate::connection::identity::Identity;
use crate::connection::incoming::{Event, Incoming};
use crate::connection::responses::AppendResponse;
use crate::events::Inbound;
use crate::shared::{TransportState, stopping};
use crate::wire::parts::Assembly;
use crate::wire::{self, Header, Malformed, proto};

/// The response queue of a stream. On overflow, responses are dropped and the leader retransmits.
const RESPONSES_MAX: usize = 4096;

/// The gRPC service of a node.
pub type Server = RaftServer<Service>;

/// Implements the calls of `proto/raft.proto`.
#[derive(Debug)]
pub struct Service {
    shared: Arc<TransportState>,
    transfers: Transfers,
}

pub(crate) fn server(shared: Arc<TransportState>) -> Server {
    let transfers = Transfers::new(Arc::clone(&shared));
    let bytes_max = shared.message_bytes_max;
    RaftServer::new(Service { shared, transfers })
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
        self.transfers.receive(header, first, inbound).await.map(Response::new)
    }

    async fn get_snapshot_offset(
        &self,
        request: Request<proto::GetSnapshotOffsetRequest>,
    ) -> Result<Response<proto::GetSnapshotOffsetResponse>, Status> {
        let (identity, request) = (Identity::of(&request), request.into_inner());
        let sender = wire::incarnation(request.header.as_ref());
        let header = Header::decode(request.header).map_err(malformed)?;
        identity.check_sender(header.from)?;
        self.shared.check(header, sender)?;
        let offset = self.transfers.offset(header, request.transfer)?;
        Ok(Response::new(proto::GetSnapshotOffsetResponse { offset }))
    }
}
