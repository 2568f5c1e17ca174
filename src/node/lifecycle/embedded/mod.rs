//! [`Node`]: a node that runs inside another program.

mod error;
mod store;
mod thread;

use std::net::SocketAddr;
use std::time::Duration;

use raftkv_config::Config;
use raftkv_frontends::backend::Admin;
use raftkv_storage::types::NodeId;

use super::Bound;
use crate::handle::Handle;
pub use error::NodeError;
pub use store::StoreHandle;
use thread::RaftThread;

const READY_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A running node, which serves its ports and a [`StoreHandle`] on threads of its own.
///
/// A process may have any number of nodes, and use them from any async runtime. A node never exits
/// the process, and installs no signal handler, panic hook or logger. It logs through `tracing`.
///
/// Dropping a node stops it without a leadership transfer, and blocks until its threads, ports and
/// data directory are released. In async code, prefer [`Node::stop`].
///
/// # Limits
///
/// - The log is memory-mapped. If the disk fails under a mapped page, the kernel sends SIGBUS to
///   the process; [`raftkv_storage::fs::explain_sigbus`] installs a handler that says so.
/// - The node enforces `maxmemory`, but does not watch or defragment the heap, which it shares.
/// - It sizes its connection limits as if it had all open files of the process, and does not raise
///   that limit.
#[derive(Debug)]
pub struct Node {
    id: NodeId,
    bound: Bound,
    store: StoreHandle,
    thread: RaftThread,
}

impl Node {
    /// Starts a node, and returns once it has loaded its data and serves its ports. It may have no
    /// leader yet: see [`Node::wait_until_ready`].
    ///
    /// A new node that joins a cluster first waits until that accepts it. Dropping the future
    /// cancels the start.
    ///
    /// # Errors
    ///
    /// If a port or the data directory is in use, the data is corrupt, or a join is refused.
    pub async fn start(config: Config) -> Result<Self, NodeError> {
        let id = config.node;
        let (thread, store, bound) = RaftThread::start(config).await?;
        Ok(Self { id, bound, store, thread })
    }

    /// Returns the node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the handle that runs commands on this node. It can be cloned.
    #[must_use]
    pub fn store(&self) -> &StoreHandle {
        &self.store
    }

    /// Returns the address on which the node listens for other nodes.
    #[must_use]
    pub fn grpc_address(&self) -> SocketAddr {
        self.bound.grpc
    }

    /// Returns the address of the HTTP API.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        self.bound.http
    }

    /// Returns the address on which the node listens for Redis clients.
    #[must_use]
    pub fn resp_address(&self) -> SocketAddr {
        self.bound.resp
    }

    /// Waits until the node can serve, as `/readyz` reports it. That needs a leader, so without a
    /// majority it waits indefinitely.
    ///
    /// # Errors
    ///
    /// The node's [failure](Node::failure).
    pub async fn wait_until_ready(&self) -> Result<(), NodeError> {
        tokio::select! {
            biased;
            error = self.failure() => Err(error),
            Ok(Some(())) = self.store.on_node(until_ready) => Ok(()),
        }
    }

    /// Waits until the node fails, is removed from its cluster or is shut down by a client, and
    /// returns the reason. Stop or drop the node before you start it again. Cancel-safe.
    pub async fn failure(&self) -> NodeError {
        self.thread.failure().await
    }

    /// Stops the node as SIGTERM stops `raftkv serve`: a leader transfers leadership, and requests
    /// in flight finish. Returns once its threads, ports and data directory are released.
    ///
    /// # Errors
    ///
    /// The node's [failure](Node::failure), if it had one. It is stopped all the same.
    pub async fn stop(self) -> Result<(), NodeError> {
        self.thread.stop().await
    }
}

/// Returns `None` if the event loop ends first.
async fn until_ready(handle: Handle) -> Option<()> {
    while !handle.health().await.ok()??.readiness?.ready {
        tokio::time::sleep(READY_CHECK_INTERVAL).await;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use raftkv_frontends::backend::Store;

    use super::*;
    use raftkv_support::vital::{Vital, vital};

    #[tokio::test]
    async fn panic_on_any_thread_stops_only_its_own_node() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let config = |at: usize| Config::builder("A", &dirs[at]).set("io-threads", "2").build();
        let bystander = Node::start(config(0).unwrap()).await.unwrap();
        for name in ["task", "worker", "io-task"] {
            let node = Node::start(config(1).unwrap()).await.unwrap();
            let cause_panic = move |handle: Handle| async move {
                let task = vital(name, async { panic!("on purpose") });
                let worker = move || {
                    let _vital = Vital(name);
                    panic!("on purpose");
                };
                match name {
                    "task" => drop(tokio::spawn(task)),
                    "worker" => drop(tokio::task::spawn_blocking(worker)),
                    _ => drop(handle.connection_runtime().unwrap().spawn(task)),
                }
            };
            let _ = node.store.on_node(cause_panic).await;
            assert!(matches!(node.failure().await, NodeError::Panicked(task) if task == name));
            assert!(node.store().command(["PING"]).await.is_err());
            assert!(matches!(node.stop().await, Err(NodeError::Panicked(_))));
        }
        bystander.wait_until_ready().await.unwrap();
        bystander.store().command(["SET", "k", "v"]).await.unwrap();
        bystander.stop().await.unwrap();
    }
}
