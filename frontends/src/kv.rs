//! The [`Kv`] trait: the interface between the frontends and the replicated store.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use raftkv_storage::health::{AdminAction, Health};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::outcome::Error;
use tokio::sync::{oneshot, watch};

use crate::client_id::ClientId;
use crate::cluster::Cluster;
use crate::status::{Followers, Status};

/// What a store is asked for, until it answers.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// The store, as a frontend sees it.
///
/// An object and not a parameter of the frontends, so that they are compiled once, and not again
/// for every store in every program.
pub trait Kv: Send + Sync + 'static {
    /// Carries out a batch and returns one reply for each command, in order. Of reads that can be
    /// divided ([`Batch::divisible`]) the last ones may be left out, if all replies would take too
    /// much memory; never the first.
    ///
    /// Linearizable: reads see every write that was acknowledged before the call. An error is for
    /// the whole batch.
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>>;

    /// Like [`Kv::execute`], and names the connection that sent the batch. The frontends call this
    /// method; a store that does not tell clients apart can keep the default.
    fn execute_for(&self, _client: ClientId, batch: Batch) -> Pending<'_, Vec<Reply>> {
        self.execute(batch)
    }

    /// Carries out a command that waits, if there is nothing for it, until there is; or until
    /// `stop`'s sender is gone: then it is answered what there was until then, or the reply for
    /// nothing. To drop the future is to wait no longer, too. `begun` is told when there is nothing
    /// at first; `origin` is that of [`Batch::set_origin`].
    ///
    /// An error that says that nothing was done ([`Error::NotLeader`], …) also ends a wait: then
    /// nothing was taken.
    fn wait(
        &self,
        call: Call,
        origin: u64,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply>;

    /// Like [`Kv::wait`], and names the connection that sent the command.
    fn wait_for(
        &self,
        _client: ClientId,
        call: Call,
        origin: u64,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        self.wait(call, origin, begun, stop)
    }

    /// Returns the cluster as this node sees it, and a way to wait for changes of role, leader, or
    /// liveness.
    fn cluster(&self) -> watch::Receiver<Arc<Cluster>>;

    /// Returns figures that change with every entry; with `digest`, also the keyspace's digest,
    /// which costs a walk over it.
    fn status(&self, digest: bool) -> Pending<'_, Status>;

    /// Returns what is committed, and a way to wait for followers to get there.
    fn followers(&self) -> Pending<'_, Followers>;

    /// Hands over who is told of changed keys; once for each store.
    fn observe(&self, observer: Arc<dyn Observer>);

    /// Returns the node's health, if the store tracks it.
    fn health(&self) -> Pending<'_, Option<Health>> {
        Box::pin(async { Ok(None) })
    }

    /// Carries out an operator's request. The reply is an integer, or an error with the reason for
    /// a refusal.
    fn administer(&self, _action: AdminAction) -> Pending<'_, Reply> {
        Box::pin(async { Ok(Reply::error("ERR this store cannot be administered")) })
    }
}

/// Who wants to know which keys change, because others keep copies of them.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Returns whether changes are to be recorded. Asked before a store carries out what was
    /// submitted: who has said yes before a read learns of all changes after it.
    fn is_watching(&self) -> bool;

    /// Takes note of changes, before those who made them are answered. The store's own thread calls
    /// this, so it must not wait.
    fn changed(&self, changes: &[Change]);
}
