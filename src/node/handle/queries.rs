//! Queries for another member's diagnostic data (`Query` in `proto/admin.proto`).
//!
//! They are used during outages, so a member that hangs delays a query only briefly.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use raftkv_frontends::backend::Store;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;
use tokio::time::{Instant, timeout};

use super::admin;
use super::inspect::{Inspector, other_group};
use crate::shared::NodeShared;

const TIMEOUT: Duration = Duration::from_secs(2);
/// For this long after a timeout, a member gets only [`SHORT_TIMEOUT`]. So a series of queries does
/// not wait long for a member that hangs, and still reaches one that has recovered.
const BACKOFF: Duration = Duration::from_secs(2);
const SHORT_TIMEOUT: Duration = Duration::from_millis(400);

/// Sends queries on the connections that the console's calls also use.
#[derive(Debug)]
pub(super) struct Queries {
    connections: Arc<Inspector>,
    /// The members that have timed out recently, and when.
    timeouts: Mutex<SmallMap<NodeId, Instant>>,
}

impl Queries {
    pub(super) fn new(connections: Arc<Inspector>) -> Self {
        Self { connections, timeouts: Mutex::default() }
    }

    /// Returns `None` if the member is unknown, does not answer in time, or lacks the call.
    pub(super) async fn call(
        &self,
        store: &dyn Store,
        shared: &NodeShared,
        id: NodeId,
        words: &[Bytes],
    ) -> Option<Reply> {
        let has_timed_out = self.recent_timeouts().contains_key(&id);
        let own_cluster = store.cluster().borrow().cluster;
        let cluster = other_group(shared, id).map_or(own_cluster, |group| group.cluster.cluster);
        let attempts = async {
            // An open connection may date from before the member's restart.
            for _ in 0..=u8::from(self.connections.is_connected(id)) {
                let channel = self.connections.channel(shared, id)?;
                if let Some(reply) = admin::query(cluster, channel, id, words.to_vec()).await {
                    return Some(reply);
                }
                self.connections.disconnect(id);
            }
            None
        };
        let limit = if has_timed_out { SHORT_TIMEOUT } else { TIMEOUT };
        timeout(limit, attempts).await.unwrap_or_else(|_| {
            self.connections.disconnect(id);
            if !has_timed_out {
                self.recent_timeouts().insert(id, Instant::now());
            }
            None
        })
    }

    fn recent_timeouts(&self) -> MutexGuard<'_, SmallMap<NodeId, Instant>> {
        let mut timeouts = self.timeouts.lock().unwrap_or_else(PoisonError::into_inner);
        timeouts.retain(|_, at| at.elapsed() < BACKOFF);
        timeouts
    }
}
