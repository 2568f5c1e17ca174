//! The follower's end of a forwarding stream.

use std::pin::pin;
use std::sync::Arc;

use raftkv_replica::limits::Limits;
use raftkv_replica::router::{Frame, ToLeader, reply_bytes_max};
use raftkv_storage::types::NodeId;
use raftkv_support::contain::contained;
use raftkv_support::task;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::debug;

use super::codec::proto::forwarding_client::ForwardingClient;
use super::codec::proto::{FetchRequest, Packet};
use super::codec::request_bytes;
use super::events::{Event, Events};
use super::fetch::{self, Decision};
use super::packets::{self, PACKET_BYTES_MAX, PACKETS_QUEUED, Reader};
use crate::connection::connector::Connector;
use crate::shared::{TransportState, stopping};
use crate::wire::Header;

/// The size limit of a response.
const RESPONSE_BYTES_MAX: usize = u32::MAX as usize;

type Queued = (Vec<Frame<ToLeader>>, OwnedSemaphorePermit);

/// A stream to a leader. Its task ends with [`Event::Unreachable`].
#[derive(Debug)]
pub(super) struct Client {
    queue: mpsc::UnboundedSender<Queued>,
    free_bytes: Arc<Semaphore>,
    decisions: mpsc::UnboundedSender<Decision>,
}

impl Client {
    pub(super) fn open(
        peer: NodeId,
        shared: &TransportState,
        limits: Limits,
        events: Events,
    ) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let (decisions, decided) = mpsc::unbounded_channel();
        let endpoint = shared.peers().get(&peer).cloned();
        let connector = endpoint.map(|endpoint| shared.connector(peer, endpoint));
        let header = Header { cluster: shared.cluster(), from: shared.node, to: peer, term: 0 };
        let reply_bytes_max = reply_bytes_max(limits) as u64;
        let header = header.stamped(shared.incarnation());
        let first = Packet { header, reply_bytes_max, ..Packet::default() };
        task::spawn(async move {
            let stream = pin!(run(peer, connector, first, queued, decided, &events));
            let event = match contained("forwarding stream", stream).await.unwrap_or(Ok(())) {
                Ok(()) => Event::Unreachable,
                Err(status) => {
                    debug!(%peer, reason = status.message(), "forwarding stream ended");
                    Event::Unreachable
                }
            };
            let _ = events.send((peer, event)).await;
        });
        // The queue has room for all blocked clients and all requests in progress, so it fills only
        // with requests that have timed out.
        let bytes = limits.held_bytes() as usize + 2 * limits.waiting_bytes();
        Self { queue, free_bytes: Arc::new(Semaphore::new(bytes)), decisions }
    }

    /// Fetches or discards offered replies. If the stream has ended, the leader drops them.
    pub(super) fn decide(&self, decision: Decision) {
        let _ = self.decisions.send(decision);
    }

    /// Queues frames, or drops them if the stream is full or broken. The router detects the loss.
    pub(super) fn send(&self, frames: Vec<Frame<ToLeader>>) {
        let bytes: usize = frames.iter().map(|frame| request_bytes(&frame.message)).sum();
        if let Ok(bytes) = u32::try_from(bytes)
            && let Ok(permit) = Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes)
        {
            let _ = self.queue.send((frames, permit));
        }
    }
}

async fn run(
    peer: NodeId,
    connector: Option<Connector>,
    first: Packet,
    mut queued: mpsc::UnboundedReceiver<Queued>,
    decided: mpsc::UnboundedReceiver<Decision>,
    events: &Events,
) -> Result<(), Status> {
    let connector =
        connector.ok_or_else(|| Status::unavailable("the leader's address is unknown"))?;
    let (outgoing, body) = mpsc::channel(PACKETS_QUEUED);
    let header = FetchRequest { header: first.header.clone(), ..FetchRequest::default() };
    packets::send(first, &outgoing).await?;
    let mut client =
        ForwardingClient::new(connector.new_channel()).max_decoding_message_size(PACKET_BYTES_MAX);
    let opening = client.forward(ReceiverStream::new(body));
    let mut incoming = connector.open_stream(opening).await?.into_inner();
    let write = async {
        while let Some((frames, _permit)) = queued.recv().await {
            packets::write(frames, &outgoing).await?;
        }
        Ok(())
    };
    let read = async {
        let mut reader = Reader::new(RESPONSE_BYTES_MAX);
        while let Some(packet) = incoming.message().await? {
            let responses = Event::Responses(reader.read(packet).await?);
            events.send((peer, responses)).await.map_err(|_| stopping())?;
        }
        Ok(())
    };
    // Reading must continue while writing waits, because the leader does only one at a time.
    tokio::select! {
        biased;
        ended = read => ended,
        ended = write => ended,
        ended = Box::pin(fetch::receive(peer, &connector, header, decided, events)) => ended,
    }
}
