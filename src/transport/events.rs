//! Events that the transport delivers to the event loop.

use std::collections::BTreeSet;

use raftkv_storage::types::{ClusterId, NodeId, Term};

use crate::persist::ReceivedSnapshot;
use crate::raft::Envelope;

/// What the transport tells the node.
#[derive(Debug)]
pub enum Inbound {
    /// A message for the core.
    Message(Envelope),
    /// Which members a leader says are silent; follows the first heartbeat that says so.
    Silent {
        /// The leader.
        from: NodeId,
        /// Its term.
        term: Term,
        /// The members it has not heard from lately.
        members: BTreeSet<NodeId>,
    },
    /// Part of a large message has arrived, which shows that the leader is alive.
    Receiving {
        /// The leader.
        from: NodeId,
        /// Its term.
        term: Term,
    },
    /// A snapshot has arrived whole; `envelope` is the `InstallSnapshot` to step.
    Snapshot(Box<ReceivedSnapshot>),
    /// The stream to a peer broke; what was under way is lost.
    Unreachable(NodeId),
    /// The stream from a peer has ended: it leads no more, or its process is no more.
    StreamEnded(NodeId),
    /// A snapshot was handed to a peer, or was not.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// Whether it has all of it.
        delivered: bool,
    },
    /// A peer refused to talk to this node, because it is of another cluster.
    Foreign {
        /// The peer.
        peer: NodeId,
        /// The cluster it says it is of.
        cluster: ClusterId,
    },
}
