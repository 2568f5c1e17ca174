//! The requests to the event loop that carry no commands.

use raftkv_frontends::backend::{NodeStatus, SiteState};
use raftkv_frontends::console::NodeState;
use raftkv_frontends::{AdminAction, Followers};
use raftkv_replica::Outcome;
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::keyspace::profile::{Cursor, Slice};
use raftkv_storage::members::{Addresses, ClusterStatus, MemberRequest};
use raftkv_storage::types::NodeId;
use tokio::sync::oneshot;

use crate::backup::Frozen;

/// A request about the node or its cluster.
#[derive(Debug)]
pub(crate) enum Control {
    /// Execute an administrative action.
    Administer { action: AdminAction, reply: oneshot::Sender<Outcome> },
    /// Change the members or the leader.
    ChangeMembers { request: Box<MemberRequest>, reply: oneshot::Sender<Outcome> },
    /// Subscribe to the followers' replication progress.
    WatchFollowers { reply: oneshot::Sender<Followers> },
    /// Return the node's status, optionally with the keyspace digest.
    Status { digest: bool, reply: oneshot::Sender<NodeStatus> },
    /// Return the applied state, for a backup.
    Freeze { reply: oneshot::Sender<Frozen> },
    /// Return the keys for a step of the memory profiler.
    ProfileSlice { cursor: Cursor, reply: oneshot::Sender<Slice> },
    /// Return the users after the whole log, if its unapplied entries change them.
    LoggedUsers { reply: oneshot::Sender<Option<Users>> },
    /// Return this node's view of the members.
    ClusterStatus { reply: oneshot::Sender<ClusterStatus> },
    /// Return the facts for the promotion of a site.
    SiteState { reply: oneshot::Sender<SiteState> },
    /// Return the state that the console shows.
    Inspect { reply: oneshot::Sender<NodeState> },
    /// Advertise this gRPC address, which was discovered after start-up.
    Advertise(String),
    /// Add a peer's addresses to the address book, as a hint.
    Hint(Box<(NodeId, Addresses)>),
    /// Transfer leadership before shutdown. `done` is dropped when the attempt ends.
    TransferLeadership { done: oneshot::Sender<()> },
}
