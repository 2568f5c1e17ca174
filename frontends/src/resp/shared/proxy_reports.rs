//! The node's answer to the probes of proxies.

use std::time::Duration;

use raftkv_proxy::protocol::NodeReport;
use raftkv_storage::types::Index;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::registry::Client;
use crate::backend::topology::Topology;
use crate::backend::{Backend, NodeStatus, Routing, readiness};
use crate::cluster::Role;

/// All probes within this time share one request to the event loop, however many proxies there are.
const SHARED_FOR: Duration = Duration::from_millis(20);

/// The event loop's last answer: its time, whether the node was ready, and its commit index.
#[derive(Debug, Default)]
pub(crate) struct Reports(Mutex<Option<(Instant, bool, Index)>>);

impl Reports {
    /// Returns a report. It waits for the event loop, so a node whose loop hangs gives none.
    pub(crate) async fn make(&self, backend: &Backend, client: &Client) -> NodeReport {
        let services = &backend.services;
        services.subscriptions.ask_for_history();
        let mut last = self.0.lock().await;
        let (_, is_ready, commit_index) = match *last {
            Some(answer) if answer.0.elapsed() < SHARED_FOR => answer,
            _ => {
                let NodeStatus { cluster, status, health, .. } = backend.status().await;
                let is_ready = health.is_some_and(|health| {
                    readiness::check(&cluster, &health, Routing::Forward, &services.access).is_ok()
                });
                *last.insert((Instant::now(), is_ready, status.commit_index))
            }
        };
        let (cluster, host) = (backend.cluster(), client.local_host());
        let group = Topology::new(services, &cluster).seen_from(host.as_deref()).own();
        NodeReport {
            node: cluster.node.to_string(),
            cluster: cluster.cluster.map(|id| id.to_string()).unwrap_or_default(),
            feature_level: backend.store.feature_level().0,
            is_sharded: services.shards.is_some() || services.successor.groups().is_some(),
            term: cluster.term,
            has_leader: group.cluster.leader.is_some() && !cluster.loading,
            is_leader: cluster.role == Role::Leader,
            is_ready: is_ready && !client.is_stopping(),
            is_full: false,
            commit_index,
            takes_links: true,
            members: group.members().map(|it| (it.resp_host.clone(), it.resp_port)).collect(),
        }
    }
}
