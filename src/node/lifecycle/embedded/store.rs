//! [`StoreHandle`]: runs a program's commands on an embedded node.
//!
//! Every call runs as a task of the node's runtime. The handle itself holds only channels, so it
//! keeps nothing of a stopped node alive.

use std::sync::Arc;

use raftkv_frontends::backend::{Admin, Store};
use raftkv_frontends::local::{CommandError, Pipeline};
use raftkv_frontends::{Cluster, Error, Health, Unavailable};
use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::acl::DEFAULT_USER;
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_support::task;
use tokio::sync::{mpsc, oneshot, watch};

use crate::handle::Handle;

/// The calls that may wait for the Raft thread. Further callers wait for capacity.
const CALLS_MAX: usize = 1024;
const STOPPING: Error = Error::Unavailable(Unavailable::Stopping);

type HandleCall = Box<dyn FnOnce(Handle) + Send>;

/// Runs Redis commands on a [`Node`](crate::Node), without a socket.
///
/// Commands pass the same checks as those of network clients, and reads are linearizable. They run
/// in database 0 with the permissions of the user `default`, and need no password. Each call is a
/// session of its own, so commands that need a lasting connection, such as SUBSCRIBE, are refused.
///
/// On a sharded node, a command for another shard's key gets a `MOVED` error reply.
///
/// Dropping a call's future cancels a blocked command. A write may still take effect.
#[derive(Clone, Debug)]
pub struct StoreHandle {
    calls: mpsc::Sender<HandleCall>,
    cluster: watch::Receiver<Arc<Cluster>>,
    limits: Limits,
    user: Arc<[u8]>,
    db: DbIndex,
}

impl StoreHandle {
    /// Starts serving calls on the current runtime.
    pub(super) fn start(handle: Handle, limits: Limits) -> Self {
        let (calls, mut queued) = mpsc::channel::<HandleCall>(CALLS_MAX);
        let cluster = handle.cluster();
        task::spawn(async move {
            while let Some(call) = queued.recv().await {
                call(handle.clone());
            }
        });
        Self { calls, cluster, limits, user: DEFAULT_USER.into(), db: DbIndex::ZERO }
    }

    /// Returns a handle whose commands have the permissions of another user.
    #[must_use]
    pub fn with_user(&self, name: impl AsRef<[u8]>) -> Self {
        Self { user: name.as_ref().into(), ..self.clone() }
    }

    /// Returns a handle whose commands run in another database.
    #[must_use]
    pub fn with_database(&self, db: DbIndex) -> Self {
        Self { db, ..self.clone() }
    }

    /// Runs one command, given as its name and arguments. Replies have their RESP3 shape.
    ///
    /// # Errors
    ///
    /// The command's error reply, or the reason why the node could not run it.
    pub async fn command(
        &self,
        words: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Reply, CommandError> {
        self.pipeline([words]).await.pop().expect("each command has a result")
    }

    /// Runs commands in order, and returns one result for each. They share a log entry where they
    /// can, but only those between MULTI and EXEC are atomic.
    pub async fn pipeline(
        &self,
        commands: impl IntoIterator<Item = impl IntoIterator<Item = impl AsRef<[u8]>>>,
    ) -> Vec<Result<Reply, CommandError>> {
        let (value_bytes, request_bytes) = (self.limits.value_bytes(), self.limits.request_bytes());
        let pipeline = Pipeline::new(commands, value_bytes as usize, request_bytes);
        let (count, user, db) = (pipeline.command_count(), Arc::clone(&self.user), self.db);
        let run = move |handle: Handle| async move {
            pipeline.run(&handle.access(), handle.session_calls(), &user, db).await
        };
        self.on_node(run).await.unwrap_or_else(|error| vec![Err(error.into()); count])
    }

    /// Returns this node's latest view of the members and the leader.
    #[must_use]
    pub fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.cluster.borrow())
    }

    /// Returns the node's readiness, alarms and memory use.
    ///
    /// # Errors
    ///
    /// If the node has stopped.
    pub async fn health(&self) -> Result<Health, Error> {
        let health = self.on_node(|handle| async move { handle.health().await }).await;
        health.ok().and_then(Result::ok).flatten().ok_or(STOPPING)
    }

    /// Runs `work` on the node's runtime. The outcome is unknown if the node stops meanwhile.
    pub(super) async fn on_node<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        work: impl FnOnce(Handle) -> F + Send + 'static,
    ) -> Result<T, Error> {
        let (mut reply, outcome) = oneshot::channel();
        let call = move |handle| {
            task::spawn(async move {
                tokio::select! {
                    output = work(handle) => drop(reply.send(output)),
                    () = reply.closed() => {}
                }
            });
        };
        self.calls.send(Box::new(call)).await.map_err(|_| STOPPING)?;
        outcome.await.map_err(|_| Error::Unknown)
    }
}
