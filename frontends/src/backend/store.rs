//! The [`Store`] trait: the data path from the frontends to the replicated keyspace.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use raftkv_storage::keyspace::changes::{Change, Span};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::keyspace::{ClusterLimits, FeatureLevel, Reply};
use raftkv_storage::outcome::Error;
use raftkv_storage::types::Index;
pub use raftkv_support::routing::Routing;
use tokio::sync::{oneshot, watch};

use super::slot::Slot;
use crate::cluster::Cluster;
use crate::cluster::status::Followers;

/// The future of a call to the store.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// Executes commands, and tells a frontend where they can run.
pub trait Store: Send + Sync + 'static {
    /// Executes a batch and returns one reply per command, in order. Of a batch that is
    /// [divisible](Batch::divisible) and takes too much memory or time, it may execute only a
    /// non-empty prefix.
    ///
    /// Linearizable: reads see every write that was acknowledged before the call. An error is for
    /// the whole batch.
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>>;

    /// As [`Store::execute`], but the caller can withdraw the batch through `slot`.
    fn execute_in<'a>(&'a self, batch: Batch, slot: &'a Slot) -> Pending<'a, Vec<Reply>>;

    /// Starts a batch if that needs no wait: empties `batch`, returns true, and later sends the
    /// outcome of [`Store::execute`] to the slot. The batch's [origin](Batch::set_origin) may be
    /// dropped.
    fn try_start(&self, batch: &mut Batch, slot: &Slot, now: Instant) -> bool;

    /// Executes a blocking command. `begun` is signalled if the command has to block. Dropping the
    /// sender of `stop` ends the wait, with any result obtained so far or else the empty reply.
    /// Dropping the future also cancels it. `origin` is as in [`Batch::set_origin`]. With
    /// `is_forwardable`, the command is routed as in forward mode, whatever the node's mode.
    ///
    /// An error that guarantees no effect, such as [`Error::NotLeader`], can also end the wait.
    /// Then nothing was popped.
    fn block(
        &self,
        call: BlockedCall,
        origin: u64,
        is_forwardable: bool,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply>;

    /// Registers the observer of key changes and messages. Call it at most once per store.
    fn observe(&self, observer: Arc<dyn Observer>);

    /// Returns the cluster as this node sees it, and a way to wait for changes of role, leader, or
    /// liveness.
    fn cluster(&self) -> watch::Receiver<Arc<Cluster>>;

    /// Returns the commit index, and a subscription to the followers' progress.
    fn followers(&self) -> Pending<'_, Followers>;

    /// Returns the routing mode, which never changes.
    fn routing(&self) -> Routing;

    /// Returns the feature level at which this node serves, without waiting. It is current after an
    /// empty batch, which is a local read barrier.
    fn feature_level(&self) -> FeatureLevel;

    /// Returns whether the store has extended its request timeouts, because of a long script.
    fn is_delayed_by_script(&self) -> bool;

    /// Returns the runtime that is to serve the next connection, or `None` for that of its server.
    fn connection_runtime(&self) -> Option<tokio::runtime::Handle>;
}

/// A receiver of key changes, for client-side caches, and of pub/sub messages.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Returns whether changes must be recorded. The store checks this before executing submitted
    /// batches, so an observer that is watching before a read sees every change after it.
    fn is_watching(&self) -> bool;

    /// Receives changes before their writers get a reply, with their log entries. The spans cover
    /// all changes. Runs on the store's thread and must not block.
    fn applied(&self, changes: &[Change], spans: &[Span]);

    /// Tells that a client is about to get a reply that may show changes which this node has not
    /// applied yet. `client` is as in [`Batch::set_origin`]. Runs on the store's thread and must
    /// not block.
    fn reply_overtakes_changes(&self, client: u64);

    /// Receives the messages of applied entries in log order, whatever [`Observer::is_watching`]
    /// returns, and before the reply to any read that sees those entries. Runs on the store's
    /// thread and must not block.
    fn published(&self, messages: Messages);

    /// As [`Observer::published`], with the index of each publishing entry and the end of its
    /// messages. A node that keeps a history also reports each `applied` index without messages.
    fn published_by(&self, messages: Messages, entries: &[(Index, usize)], applied: Index);

    /// Tells that the node has new users, before any later message is published. Runs on the
    /// store's thread and must not block.
    fn users_changed(&self);

    /// Receives the script and buffer limits once the store can replicate them, and after each
    /// change. Runs on the store's thread and must not block.
    fn limits_changed(&self, limits: ClusterLimits);

    /// Reports that another group has taken over this node's shard.
    fn slots_lost(&self);

    /// Reports that a resharding has paused this node, or has moved its keys away.
    fn slots_closed(&self, have_moved: bool);
}
