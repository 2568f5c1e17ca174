//! Events that the transport delivers to the event loop.

use std::collections::BTreeSet;

use raftkv_raft::Envelope;
use raftkv_replica::persist::ReceivedSnapshot;
use raftkv_storage::types::{ClusterId, NodeId, Term};

/// An event from the transport.
#[derive(Debug)]
pub enum Inbound {
    /// A message for Raft.
    Message(Envelope),
    /// The leader's list of unresponsive members has changed. Follows the heartbeat that carried
    /// it.
    Silent {
        /// The leader.
        from: NodeId,
        /// Its term.
        term: Term,
        /// The members that the leader has not heard from recently.
        members: BTreeSet<NodeId>,
    },
    /// Part of a large message has arrived, which shows that the leader is alive.
    Receiving {
        /// The leader.
        from: NodeId,
        /// Its term.
        term: Term,
    },
    /// A complete snapshot has arrived. Its `envelope` is the `InstallSnapshot` message for Raft.
    Snapshot(Box<ReceivedSnapshot>),
    /// The stream to a peer broke, and the messages in flight are lost.
    Unreachable(NodeId),
    /// The stream from a leader has ended: it has stepped down or exited.
    StreamEnded(NodeId),
    /// An outgoing snapshot transfer has ended.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// Whether the peer received the whole snapshot.
        delivered: bool,
    },
    /// A peer rejected this node because their cluster ids differ.
    Foreign {
        /// The peer.
        peer: NodeId,
        /// The peer's cluster id.
        cluster: ClusterId,
    },
}
