//! The relation of a node to its process, which it either owns or shares with a program.

use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};

use raftkv_transport::connection::network::Network;

use super::supervisor::Supervisor;

/// The surroundings of one node. The default is for an embedded node.
#[derive(Debug, Default)]
pub struct Host {
    /// Whether the node may handle signals, raise resource limits and treat the heap as its own.
    pub(crate) owns_process: bool,
    /// Whether `raftkv dev` has chosen the flags.
    pub(crate) is_dev: bool,
    pub(crate) supervisor: Supervisor,
    pub(crate) network: Arc<Network>,
    /// The URL of the console of `raftkv dev`, if that has started the node.
    pub(crate) playground_url: OnceLock<String>,
    /// The output for recorded Raft messages, if `raftkv dev` has asked for them.
    pub(crate) recording: OnceLock<SyncSender<String>>,
}

impl Host {
    /// Returns the host of a node that has the process to itself.
    pub fn dedicated(is_dev: bool) -> Arc<Self> {
        let supervisor = Supervisor::from_environment();
        Arc::new(Self { owns_process: true, is_dev, supervisor, ..Self::default() })
    }
}
