//! Forwarding transport: carries the router's frames over gRPC (`proto/forward.proto`).
//!
//! A follower opens one bidirectional stream to its leader when it first has a frame to send. The
//! stream has its own connection, which is closed when it goes silent. A frame is never sent twice:
//! after a failure, the router's next ping opens a new stream, and the router retries.

mod client;
mod codec;
mod events;
mod packets;
mod server;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use raftkv_storage::types::NodeId;
use tokio::sync::mpsc;

use super::shared::Shared;
use crate::router::{Frame, ToFollower, ToLeader};
use crate::small_map::SmallMap;
use client::Client;
pub(crate) use events::Event;
use events::{Events, ResponseQueue};

/// The packets that may wait for the event loop. Beyond that, the streams are not read.
const EVENTS_MAX: usize = 16;

/// The event loop's end of all forwarding streams.
#[derive(Debug)]
pub(crate) struct Streams {
    peers: SmallMap<NodeId, Peer>,
    shared: Arc<Shared>,
    events: Events,
}

/// The streams to and from one peer, and their frames since the last flush. They outlast the
/// removal of the peer, so that its last requests are answered.
#[derive(Debug, Default)]
struct Peer {
    client: Option<Client>,
    requests: Vec<Frame<ToLeader>>,
    response_queue: Option<ResponseQueue>,
    responses: Vec<Frame<ToFollower>>,
}

impl Streams {
    pub(super) fn new(shared: Arc<Shared>) -> (Self, mpsc::Receiver<(NodeId, Event)>) {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        (Self { peers: SmallMap::new(), shared, events }, receiver)
    }

    /// Returns the gRPC service through which followers reach this node.
    pub(crate) fn service(&self) -> server::Server {
        server::server(Arc::clone(&self.shared), self.events.clone())
    }

    /// Tracks the opening and closing of streams. Returns false for the end of a replaced stream,
    /// which the router must not see.
    pub(crate) fn observe(&mut self, peer: NodeId, event: &Event) -> bool {
        let peer = self.peers.get_or_insert_with(peer, Peer::default);
        match event {
            Event::Opened(queue) => peer.response_queue = Some(queue.clone()),
            Event::Ended => {
                return peer.response_queue.take_if(|queue| queue.is_closed()).is_some();
            }
            Event::Unreachable | Event::Unsupported => peer.client = None,
            Event::Requests(_) | Event::Responses(_) => {}
        }
        true
    }

    pub(crate) fn queue_request(&mut self, to: NodeId, frame: Frame<ToLeader>) {
        self.peers.get_or_insert_with(to, Peer::default).requests.push(frame);
    }

    pub(crate) fn queue_response(&mut self, to: NodeId, frame: Frame<ToFollower>) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.responses.push(frame);
        }
    }

    /// Passes the queued frames to the streams' tasks, without waiting.
    pub(crate) fn flush(&mut self) {
        self.peers.retain(|id, peer| {
            let requests = std::mem::take(&mut peer.requests);
            if !requests.is_empty() {
                let open = || Client::open(*id, &self.shared, self.events.clone());
                peer.client.get_or_insert_with(open).send(requests);
            }
            let responses = std::mem::take(&mut peer.responses);
            if let Some(queue) = peer.response_queue.as_ref().filter(|_| !responses.is_empty()) {
                // If the stream has ended, the follower retries.
                let _ = queue.send(responses);
            }
            peer.client.is_some() || peer.response_queue.is_some()
        });
    }
}
