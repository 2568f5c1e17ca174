//! The reasons why an embedded node does not start, or does not go on.

use std::sync::Arc;

use raftkv_replica::timeline::startup::REMOVED_ADVICE;

use crate::lifecycle::startup::restoration::Restart;

/// Why a [`Node`](crate::Node) could not start, or has ended without being asked by its owner.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// Start-up failed, or the disk did. No write is acknowledged after a failed sync.
    #[error("{0:#}")]
    Failed(Arc<anyhow::Error>),
    /// The critical task of this name panicked.
    #[error("critical task {0} panicked")]
    Panicked(&'static str),
    /// The node refuses all commands because its data is wrong. It has not stopped: it votes and
    /// stores entries until its owner stops it.
    #[error(
        "the node's keyspace differs from the majority's; stop it, move its data directory away \
         and start it again"
    )]
    Diverged,
    /// An operator has removed the node from its cluster.
    #[error("this node was removed from the cluster; {}", REMOVED_ADVICE)]
    Removed,
    /// A client has sent SHUTDOWN.
    #[error("a client has shut the node down")]
    ShutDown,
    /// A restored node has moved into the cluster of its peers, and must be started again.
    #[error("{}", Restart)]
    Restart,
}

impl NodeError {
    pub(super) fn new(error: anyhow::Error) -> Self {
        if error.is::<Restart>() { Self::Restart } else { Self::Failed(Arc::new(error)) }
    }
}
