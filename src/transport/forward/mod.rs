//! Forwarding transport: carries the router's frames over gRPC (`proto/forward.proto`).
//!
//! A follower opens one bidirectional stream to its leader when it first has a frame to send. The
//! stream has its own connection, which is closed when it goes silent. A frame is never sent twice:
//! after a failure, the router's next ping opens a new stream, and the router retries.
//!
//! Large replies stay off that stream. The leader sends an *offer* with their size, and the
//! follower fetches them over a second connection once it has reserved the memory.

mod client;
mod codec;
mod events;
mod fetch;
mod offered;
mod packets;
mod pieces;
mod server;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use raftkv_replica::limits::Limits;
use raftkv_replica::router::{Frame, ToFollower, ToLeader, reply_bytes_max};
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;
use tokio::sync::mpsc;

use crate::shared::TransportState;
use client::Client;
pub use events::{Downstream, Event, Offer};
use events::{Events, ResponseQueue};
use offered::Offered;

/// The packets that may wait for the event loop. Beyond that, the streams are not read.
const EVENTS_MAX: usize = 16;

/// The event loop's end of all forwarding streams.
#[derive(Debug)]
pub struct Streams {
    peers: SmallMap<NodeId, PeerStreams>,
    shared: Arc<TransportState>,
    events: Events,
    offered: Arc<Offered>,
}

/// The streams to and from one peer, and their frames since the last flush. They outlast the
/// removal of the peer, so that its last requests are answered.
#[derive(Debug, Default)]
struct PeerStreams {
    client: Option<Client>,
    requests: Vec<Frame<ToLeader>>,
    response_queue: Option<ResponseQueue>,
    responses: Vec<Frame<Downstream>>,
}

impl Streams {
    pub(crate) fn new(shared: Arc<TransportState>) -> (Self, mpsc::Receiver<(NodeId, Event)>) {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        (Self { peers: SmallMap::new(), shared, events, offered: Offered::new().into() }, receiver)
    }

    /// Returns the gRPC service through which followers reach this node.
    pub fn service(&self) -> server::Server {
        server::server(Arc::clone(&self.shared), self.events.clone(), Arc::clone(&self.offered))
    }

    /// Tracks the opening and closing of streams. Returns false for the end of a replaced stream,
    /// which the router must not see.
    pub fn observe(&mut self, id: NodeId, event: &Event) -> bool {
        let peer = self.peers.get_or_insert_with(id, PeerStreams::default);
        match event {
            Event::Opened(queue, _) => {
                peer.response_queue = Some(queue.clone());
                self.offered.clear(id);
            }
            Event::Ended => match peer.response_queue.take_if(|queue| queue.is_closed()) {
                Some(_) => self.offered.clear(id),
                None => return false,
            },
            Event::Unreachable => peer.client = None,
            Event::Requests(_) | Event::Responses(_) | Event::Fetched(_) => {}
        }
        true
    }

    pub fn queue_request(&mut self, to: NodeId, frame: Frame<ToLeader>) {
        self.peers.get_or_insert_with(to, PeerStreams::default).requests.push(frame);
    }

    pub fn queue_response(&mut self, to: NodeId, frame: Frame<ToFollower>) {
        if let Some(peer) = self.peers.get_mut(&to) {
            let Frame { link, sequence, message } = frame;
            peer.responses.push(Frame { link, sequence, message: Downstream::Message(message) });
        }
    }

    /// Fetches offered replies into `memory`. If that is `None`, tells the leader to drop them.
    pub fn decide(&self, from: NodeId, offer: Frame<Offer>, memory: Option<Reservation>) {
        if let Some(client) = self.peers.get(&from).and_then(|peer| peer.client.as_ref()) {
            client.decide((offer, memory));
        }
    }

    /// Passes the queued frames to the streams' tasks, without waiting.
    pub fn flush(&mut self, limits: Limits, working_memory: &Arc<WorkingMemory>) {
        self.peers.retain(|id, peer| {
            let requests = std::mem::take(&mut peer.requests);
            if !requests.is_empty() {
                let open = || Client::open(*id, &self.shared, limits, self.events.clone());
                peer.client.get_or_insert_with(open).send(requests);
            }
            let mut responses = std::mem::take(&mut peer.responses);
            if let Some(queue) = peer.response_queue.as_ref().filter(|_| !responses.is_empty()) {
                // Leave room for one reply of the maximum size, plus some smaller ones.
                let bytes_max = reply_bytes_max(limits) + limits.waiting_bytes();
                for frame in &mut responses {
                    self.offered.replace_if_large(*id, frame, bytes_max, working_memory);
                }
                // If the stream has ended, the follower retries.
                let _ = queue.send(responses);
            }
            peer.client.is_some() || peer.response_queue.is_some()
        });
    }
}
