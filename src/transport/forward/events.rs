//! Events that the forwarding streams deliver to the event loop.

use raftkv_replica::Outcome;
use raftkv_replica::router::{Frame, Tag, ToFollower, ToLeader};
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::types::{Index, NodeId};
use tokio::sync::mpsc;

/// A message on the stream to a follower.
#[derive(Debug)]
pub enum Downstream {
    Message(ToFollower),
    Offer(Offer),
}

/// A response whose replies the leader keeps until the follower has memory for them.
#[derive(Clone, Copy, Debug)]
pub struct Offer {
    pub tag: Tag,
    pub applied: Index,
    pub bytes: usize,
}

/// The responses for one follower. Its requests in flight bound the queue, because no more are read
/// while responses wait.
pub(super) type ResponseQueue = mpsc::UnboundedSender<Vec<Frame<Downstream>>>;

/// An event on the stream to or from a peer.
#[derive(Debug)]
pub enum Event {
    /// The peer has opened a stream, which replaces any earlier one. The number is its size limit
    /// for replies.
    Opened(ResponseQueue, usize),
    Requests(Vec<Frame<ToLeader>>),
    /// A stream from the peer has ended.
    Ended,
    Responses(Vec<Frame<Downstream>>),
    /// The replies of an offer have arrived, in the memory that was reserved for them.
    Fetched(Box<(Offer, Outcome, Reservation)>),
    /// The stream to the peer broke or could not be opened.
    Unreachable,
}

pub(super) type Events = mpsc::Sender<(NodeId, Event)>;
