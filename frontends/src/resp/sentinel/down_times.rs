//! Records since when each instance has been down, for the field `s-down-time`.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use raftkv_storage::types::NodeId;
use tokio::time::Instant;

use super::topology::{Instance, Topology};

/// The instances that are down, by node and port: a node is both a server and a sentinel.
#[derive(Debug, Default)]
pub(super) struct DownTimes(Mutex<BTreeMap<(NodeId, u16), Instant>>);

impl DownTimes {
    /// Starts the time of each instance that has gone down, and forgets those that are up.
    pub(super) fn update(&self, topology: &Topology) {
        let instances = topology.master.iter().chain(&topology.replicas).chain(&topology.sentinels);
        let down = instances.filter(|it| it.is_down).map(|it| (it.node, it.port));
        let mut since = self.0.lock();
        *since = down.map(|key| (key, *since.get(&key).unwrap_or(&Instant::now()))).collect();
    }

    /// Returns for how long an instance has been down, or `None` if it is up.
    pub(super) fn of(&self, instance: &Instance) -> Option<Duration> {
        let since = self.0.lock().get(&(instance.node, instance.port)).copied();
        instance.is_down.then(|| since.map_or(Duration::ZERO, |since| since.elapsed()))
    }
}
