//! The interface between the frontends and a node, divided by role.
//!
//! | Part | Role |
//! |---|---|
//! | [`Store`] | Executes commands |
//! | [`Admin`] | Status, members, backups and shutdown |
//! | [`Services`] | Shared state: users and the ACL log, metrics, the script monitor |
//!
//! Each server takes the three as one [`Backend`]. They are trait objects, so that the frontends
//! are compiled once rather than per store.

pub(crate) mod activity;
mod admin;
pub mod barrier;
pub(crate) mod command_request;
mod flushes;
pub(crate) mod placement;
mod profile;
pub(crate) mod readiness;
mod services;
mod site_state;
mod slot;
mod store;
pub(crate) mod topology;

use std::sync::Arc;

pub use admin::{Admin, Download, PeerOutcome};
pub use flushes::{Flush, FlushList};
pub use services::{DispatcherSlot, Services, SessionCalls};
pub use site_state::{LogEnd, SiteState};
pub use slot::{Slot, SlotSender};
pub use store::{Observer, Pending, Routing, Store};

use crate::cluster::Cluster;
pub use crate::cluster::status::NodeStatus;

/// A node, as the frontends see it.
#[derive(Clone)]
pub struct Backend {
    /// The data path.
    pub store: Arc<dyn Store>,
    /// Status and administration.
    pub admin: Arc<dyn Admin>,
    /// The shared state.
    pub services: Services,
}

impl Backend {
    /// Creates the backend of a node that has both roles.
    pub fn new(node: impl Store + Admin, services: Services) -> Self {
        let node = Arc::new(node);
        Self { store: Arc::clone(&node) as _, admin: node, services }
    }

    /// Returns the current view of the cluster.
    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.store.cluster().borrow())
    }

    /// Returns the node's status, or [`Backend::partial_status`] while it loads or stops.
    pub(crate) async fn status(&self) -> NodeStatus {
        self.admin.status(false).await.unwrap_or_else(|_| self.partial_status())
    }

    /// Returns the part of the status that is known without the event loop.
    pub(crate) fn partial_status(&self) -> NodeStatus {
        NodeStatus::partial(self.cluster(), self.admin.save_status())
    }
}
