//! Fetches other members' states for the console (`Inspect` in `proto/admin.proto`).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raftkv_frontends::backend::Store;
use raftkv_frontends::console::NodeState;
use raftkv_frontends::shards::Group;
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::admin;
use crate::peers::contacts::endpoint;
use crate::shared::NodeShared;

const TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to each member that has answered. An open console asks twice a second.
#[derive(Debug, Default)]
pub(super) struct Inspector(Mutex<SmallMap<NodeId, Channel>>);

impl Inspector {
    /// Returns `None` if the member is unknown or unreachable.
    pub(super) async fn call(
        &self,
        store: &dyn Store,
        shared: &NodeShared,
        id: NodeId,
    ) -> Option<NodeState> {
        let channel = self.channel(shared, id)?;
        let state = timeout(TIMEOUT, admin::inspect(store, channel)).await.ok().flatten();
        let state = state.filter(|state| state.cluster.reported_by == id.as_str());
        if state.is_none() {
            // The connection may be dead without having been closed, or the member has moved.
            self.disconnect(id);
        }
        state
    }

    /// Returns the connection to a member or to a node of another shard, which opens on first use.
    pub(super) fn channel(&self, shared: &NodeShared, id: NodeId) -> Option<Channel> {
        let mut endpoints = shared.contacts.borrow().endpoints();
        let is_known = |id| endpoints.contains_key(&id) || other_group(shared, id).is_some();
        self.channels().retain(|id, _| is_known(*id));
        let in_other_shard = || endpoint(other_group(shared, id)?.grpc.get(&id)?);
        let at = endpoints.remove(&id).or_else(in_other_shard)?;
        let connector = shared.connector(id, at, TIMEOUT);
        Some(self.channels().get_or_insert_with(id, || connector.new_channel()).clone())
    }

    pub(super) fn is_connected(&self, id: NodeId) -> bool {
        self.channels().contains_key(&id)
    }

    pub(super) fn disconnect(&self, id: NodeId) {
        self.channels().remove(&id);
    }

    fn channels(&self) -> MutexGuard<'_, SmallMap<NodeId, Channel>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the group of a node that belongs to another shard.
pub(super) fn other_group(shared: &NodeShared, id: NodeId) -> Option<Arc<Group>> {
    let shards = shared.shards.as_ref()?;
    shards.group(shards.other_shard_of(id)?.index())
}
