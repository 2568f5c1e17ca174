//! The [`Admin`] trait: a node's status, and the requests of operators.

use bytes::Bytes;
use raftkv_storage::health::{AdminAction, Health, NotReady, SaveStatus};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Caller, Change};
use raftkv_storage::keyspace::profile::{Cursor, Slice};
use raftkv_storage::keyspace::rdb_file::ExportOptions;
use raftkv_storage::members::{ClusterStatus, MemberRequest};
use raftkv_storage::reshard::Request;
use raftkv_storage::types::{Index, NodeId};
use tokio::sync::mpsc;

use super::flushes::FlushList;
use super::site_state::SiteState;
use super::store::Pending;
use crate::cluster::status::NodeStatus;
use crate::services::console::NodeState;

/// A file that is being written, or the reason for a refusal.
///
/// The channel yields the file's bytes, then an empty chunk. If it closes without one, the file is
/// incomplete. Dropping it cancels the work.
pub type Download = Result<mpsc::Receiver<Bytes>, String>;

/// The outcome of a CLIENT subcommand on the other members.
#[derive(Clone, Debug, Default)]
pub struct PeerOutcome {
    /// The number of clients that were killed or unblocked.
    pub clients: i64,
    /// The members that have not confirmed the command.
    pub missing: Vec<NodeId>,
    /// Whether the command was sent to no member, because some could not be reached.
    pub is_cancelled: bool,
}

/// Reports on a node and administers it.
pub trait Admin: Send + Sync + 'static {
    /// Returns the node's status. With `digest` it includes the keyspace digest, which costs a full
    /// scan. It must not wait for a running script, which may have asked for it.
    fn status(&self, digest: bool) -> Pending<'_, NodeStatus>;

    /// Returns [`NodeStatus::health`].
    fn health(&self) -> Pending<'_, Option<Health>> {
        Box::pin(async { Ok(self.status(false).await?.health) })
    }

    /// Returns [`NodeStatus::saves`], without waiting and even while the node loads.
    fn save_status(&self) -> SaveStatus;

    /// Returns a member's own view of its state, or `None` if that member does not answer.
    fn inspect(&self, member: NodeId) -> Pending<'_, Option<NodeState>>;

    /// Returns this node's keys for a step of the memory profiler. It needs no leader, and must not
    /// wait for a running script.
    fn profile_slice(&self, cursor: Cursor) -> Pending<'_, Slice>;

    /// Returns the leader's view of the members, or this node's if no leader answers.
    fn cluster_status(&self) -> Pending<'_, ClusterStatus>;

    /// Returns the revision of the leader's users, if the leader can show that it is the latest.
    fn leader_users_revision(&self) -> Pending<'_, Option<u64>>;

    /// Returns the URL of the console of `raftkv dev`, if that has started this node.
    fn playground_url(&self) -> Option<String>;

    /// Returns `None` unless this node has `--join` and knows of no cluster that it belongs to.
    /// The value is whether it agrees to found one.
    fn may_found(&self) -> Option<bool>;

    /// Returns the reason why start-up is waiting, unless the node is just reading its own disk.
    fn start_up_wait(&self) -> Option<NotReady>;

    /// Carries out an operator's request. The reply is an integer, or an error with the reason for
    /// a refusal.
    fn administer(&self, action: AdminAction) -> Pending<'_, Reply>;

    /// Carries out a membership request, from any node and in either routing mode. A `TRYAGAIN`
    /// reply means that nothing was done because another change is in progress.
    fn change_members(&self, request: MemberRequest) -> Pending<'_, Reply>;

    /// Returns this node's state, from which a caller decides whether to promote its site.
    fn site_state(&self) -> Pending<'_, SiteState>;

    /// Agrees that the candidate's site replaces the given cluster. On the candidate itself, the
    /// reply is 1, and the node restarts to create the new cluster.
    fn promote_site(&self, cluster: String, candidate: NodeId) -> Pending<'_, Reply>;

    /// Restarts the node as a standby of the parent of this promoted cluster, and replies with 1.
    fn give_up_promotion(&self, cluster: String) -> Pending<'_, Reply>;

    /// Changes the users on all shards. The reply is an error unless every shard has the change.
    fn change_sharded_users(&self, change: Change, caller: Caller) -> Pending<'_, Reply>;

    /// Runs a request of `raftkv cluster reshard`. A single error reply is a refusal.
    fn reshard<'a>(&'a self, request: Request, chunk: &'a [u8]) -> Pending<'a, Vec<Reply>>;

    /// Runs a subcommand of CLIENT on all other members. With `needs_all`, it is sent only if all
    /// of them can be reached.
    fn control_peer_clients(&self, words: Vec<Bytes>, needs_all: bool) -> Pending<'_, PeerOutcome>;

    /// Sends a [query](super::SessionCalls::answer_query) to another node of any shard. Returns
    /// `None` within a few seconds if the node is down, hangs, or runs a release without queries.
    fn query_member(&self, member: NodeId, words: Vec<Bytes>) -> Pending<'_, Option<Reply>>;

    /// As [`Admin::query_member`], for all other members at once.
    fn query_peers(&self, words: Vec<Bytes>) -> Pending<'_, Vec<(NodeId, Option<Reply>)>>;

    /// Starts a backup. Unless `allows_stale`, it has every write acknowledged before the call.
    fn backup(&self, allows_stale: bool) -> Pending<'_, Download>;

    /// Lists the flushes that this node knows, or returns the reason for a refusal.
    fn flushes(&self) -> Pending<'_, Result<FlushList, String>>;

    /// Starts to read the backup from before the flush at `index`, if this node has stored one.
    /// `db` selects among the flushes of one log entry.
    fn backup_before_flush(&self, index: Index, db: Option<u8>) -> Pending<'_, Option<Download>>;

    /// Starts an RDB file that has every write acknowledged before the call. With `with_length`,
    /// an additional first chunk is its size in decimal, which takes a pass over all data.
    fn export(&self, options: ExportOptions, with_length: bool) -> Pending<'_, Download>;

    /// Takes a snapshot on this node, and returns the reply to SAVE once it is durable.
    fn save(&self) -> Pending<'_, Reply>;

    /// Starts a snapshot on this node, or queues it behind the one in progress. Returns the reply
    /// to BGSAVE.
    fn save_in_background(&self) -> Pending<'_, Reply>;

    /// Begins a clean stop of this node, as SIGTERM does. Returns false if the store cannot.
    fn shut_down(&self) -> bool;
}
