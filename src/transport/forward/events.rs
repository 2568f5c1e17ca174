//! Events that the forwarding streams deliver to the event loop.

use raftkv_storage::types::NodeId;
use tokio::sync::mpsc;

use crate::router::{Frame, ToFollower, ToLeader};

/// The responses for one follower. Its requests in flight bound the queue, because no more are read
/// while responses wait.
pub(super) type ResponseQueue = mpsc::UnboundedSender<Vec<Frame<ToFollower>>>;

/// An event on the stream to or from a peer.
#[derive(Debug)]
pub(crate) enum Event {
    /// The peer has opened a stream, which replaces any earlier one.
    Opened(ResponseQueue),
    Requests(Vec<Frame<ToLeader>>),
    /// A stream from the peer has ended.
    Ended,
    Responses(Vec<Frame<ToFollower>>),
    /// The stream to the peer broke or could not be opened.
    Unreachable,
    /// The peer runs a version without forwarding.
    Unsupported,
}

pub(super) type Events = mpsc::Sender<(NodeId, Event)>;
