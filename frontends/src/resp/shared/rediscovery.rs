//! Disconnects that make Sentinel clients look up the master again.
//!
//! These clients do not follow MOVED. They rely on Sentinel to close the connections of a demoted
//! master, so a node with a Sentinel port does that itself. HTTP requests are not affected.

use std::sync::Arc;
use std::time::Duration;

use raftkv_storage::outcome::{Error, Unavailable};
use tokio::sync::watch;
use tokio::time::timeout;

use super::registry::{Client, Registry};
use crate::backend::Routing;
use crate::cluster::{Cluster, Role};

/// For how long after a leader change clients may still arrive with the old address.
const STALE_ADDRESS_PERIOD: Duration = Duration::from_secs(5);
/// A node that has no leader for this long is probably cut off from the majority.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

type Updates = watch::Receiver<Arc<Cluster>>;

/// The node's role for Sentinel clients. It is tracked only in redirect mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Replica,
    Master,
    RecentlyDemoted,
}

/// Decides when a node with a Sentinel port closes client connections. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Rediscovery {
    clients: Arc<Registry>,
    phase: watch::Sender<Phase>,
}

impl Rediscovery {
    pub(super) fn new(clients: Arc<Registry>) -> Self {
        Self { clients, phase: watch::Sender::new(Phase::Replica) }
    }

    /// Follows the cluster until the store stops.
    pub(super) async fn run(self, updates: Updates, routing: Routing) {
        tokio::select! {
            _ = self.watch_demotion(updates.clone()), if routing == Routing::Redirect => {}
            _ = self.watch_isolation(updates) => {}
        }
    }

    /// Disconnects a client whose command was refused because the master has moved.
    pub(crate) fn handle_error(&self, client: &Client, error: &Error) {
        let is_stopping = *error == Error::Unavailable(Unavailable::Stopping);
        if !is_stopping && !matches!(error, Error::NotLeader { .. } | Error::NoLeader) {
            return;
        }
        let phase = *self.phase.borrow();
        if phase == Phase::Master || client.is_stopping() {
            // Libraries retry after a lost connection, but pass this error to the application.
            client.kill();
        } else if phase == Phase::RecentlyDemoted {
            // A cluster client that has reconnected needs its MOVED first.
            client.ask_to_stop();
        }
    }

    async fn watch_demotion(&self, mut updates: Updates) -> Option<()> {
        let leads = |cluster: &Arc<Cluster>| cluster.role == Role::Leader;
        loop {
            updates.wait_for(leads).await.ok()?;
            self.phase.send_replace(Phase::Master);
            updates.wait_for(|cluster| !leads(cluster)).await.ok()?;
            self.disconnect_all("this node is no longer the leader");
            self.phase.send_replace(Phase::RecentlyDemoted);
            updates.wait_for(has_leader).await.ok()?;
            let _ = timeout(STALE_ADDRESS_PERIOD, updates.wait_for(leads)).await;
            self.phase.send_replace(Phase::Replica);
        }
    }

    async fn watch_isolation(&self, mut updates: Updates) -> Option<()> {
        loop {
            updates.wait_for(|cluster| !cluster.loading && !has_leader(cluster)).await.ok()?;
            if timeout(ISOLATION_TIMEOUT, updates.wait_for(has_leader)).await.is_err() {
                self.disconnect_all("this node has no leader");
            }
            updates.wait_for(has_leader).await.ok()?;
        }
    }

    /// Commands in progress still get their results.
    fn disconnect_all(&self, reason: &str) {
        let mut clients = self.clients.all();
        clients.retain(|client| !client.info().is_direct);
        tracing::info!(clients = clients.len(), reason, "disconnecting clients for Sentinel");
        clients.iter().for_each(|client| client.ask_to_stop());
    }
}

fn has_leader(cluster: &Arc<Cluster>) -> bool {
    cluster.leader.is_some()
}
