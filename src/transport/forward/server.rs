//! The leader's end of the forwarding streams. Every node serves it, in either routing mode.

use std::pin::pin;
use std::sync::Arc;

use raftkv_storage::types::NodeId;
use raftkv_support::contain::contained;
use raftkv_support::task;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::warn;

use super::codec::proto::forwarding_server::{Forwarding, ForwardingServer};
use super::codec::proto::{FetchRequest, Packet, Piece};
use super::events::{Event, Events};
use super::fetch;
use super::offered::Offered;
use super::packets::{self, PACKET_BYTES_MAX, PACKETS_QUEUED, Reader};
use crate::connection::identity::Identity;
use crate::shared::{TransportState, stopping};
use crate::wire::{self, Header};

pub(crate) type Server = ForwardingServer<Service>;

#[derive(Clone, Debug)]
pub struct Service {
    shared: Arc<TransportState>,
    events: Events,
    offered: Arc<Offered>,
}

pub(super) fn server(shared: Arc<TransportState>, events: Events, offered: Arc<Offered>) -> Server {
    ForwardingServer::new(Service { shared, events, offered })
        .max_decoding_message_size(PACKET_BYTES_MAX)
}

#[tonic::async_trait]
impl Forwarding for Service {
    type ForwardStream = BoxStream<Packet>;
    type FetchStream = BoxStream<Piece>;

    async fn forward(
        &self,
        request: Request<Streaming<Packet>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let identity = Identity::of(&request);
        let mut incoming = request.into_inner();
        let first = self.first_message(&mut incoming).await?;
        let peer = self.identify(first.header)?;
        identity.check_sender(peer)?;
        let reply_bytes_max = usize::try_from(first.reply_bytes_max).unwrap_or(usize::MAX);
        let (outgoing, body) = mpsc::channel(PACKETS_QUEUED);
        let service = self.clone();
        task::spawn(async move {
            let serve = service.serve(peer, reply_bytes_max, incoming, outgoing);
            let ended = contained("forwarding stream", pin!(serve)).await;
            if let Some(Err(status)) = ended
                && status.code() == Code::InvalidArgument
            {
                warn!(%peer, reason = status.message(), "closed a forwarding stream");
            }
            let _ = service.deliver(peer, Event::Ended).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(body).map(Ok))))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let identity = Identity::of(&request);
        let mut incoming = request.into_inner();
        let peer = self.identify(self.first_message(&mut incoming).await?.header)?;
        identity.check_sender(peer)?;
        let (outgoing, body) = mpsc::channel(PACKETS_QUEUED);
        let offered = Arc::clone(&self.offered);
        task::spawn(async move {
            contained("forwarded reply", pin!(fetch::send(peer, &offered, incoming, outgoing)))
                .await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(body).map(Ok))))
    }
}

impl Service {
    async fn first_message<M: Default>(&self, incoming: &mut Streaming<M>) -> Result<M, Status> {
        let first = tokio::time::timeout(self.shared.timeouts.stall(), incoming.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no header arrived"))??;
        Ok(first.unwrap_or_default())
    }

    /// Returns the sender of a header, if it is a member of this cluster.
    fn identify(&self, header: Option<wire::proto::Header>) -> Result<NodeId, Status> {
        let sender = wire::incarnation(header.as_ref());
        let header = Header::decode(header)
            .map_err(|malformed| Status::invalid_argument(malformed.to_string()))?;
        self.shared.check(header, sender)?;
        // A leader knows all members, and the router keeps state for each sender.
        self.shared.check_peer(header.from)?;
        Ok(header.from)
    }

    /// Runs until the stream ends or is replaced. Responses go first, so that a follower that does
    /// not read them cannot cause more.
    async fn serve(
        &self,
        peer: NodeId,
        reply_bytes_max: usize,
        mut incoming: Streaming<Packet>,
        outgoing: mpsc::Sender<Packet>,
    ) -> Result<(), Status> {
        let (queue, mut responses) = mpsc::unbounded_channel();
        self.deliver(peer, Event::Opened(queue, reply_bytes_max)).await?;
        let mut reader = Reader::new(self.shared.message_bytes_max);
        loop {
            tokio::select! {
                biased;
                frames = responses.recv() => {
                    let Some(frames) = frames else { return Ok(()) };
                    packets::write(frames, &outgoing).await?;
                }
                packet = incoming.message() => {
                    let Some(packet) = packet? else { return Ok(()) };
                    self.deliver(peer, Event::Requests(reader.read(packet).await?)).await?;
                }
            }
        }
    }

    async fn deliver(&self, peer: NodeId, event: Event) -> Result<(), Status> {
        self.events.send((peer, event)).await.map_err(|_| stopping())
    }
}
