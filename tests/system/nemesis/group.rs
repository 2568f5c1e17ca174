//! One Raft group under test, with its own history: a shard, or the whole of an unsharded cluster.

use std::ops::Range;
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::slots::Shard;
use raftkv_test_support::process::Cluster;

use super::places::Places;
use super::record::{Protocol, Shared};

/// How soon writes must succeed once the group's faults are healed.
pub(crate) const RECOVERY: Duration = Duration::from_secs(10);

pub(crate) struct Group {
    pub(crate) slots: Range<usize>,
    pub(crate) places: Places,
    pub(crate) record: Shared,
    /// The number in the keys of its latest round.
    pub(crate) round: u64,
}

impl Group {
    /// Divides the slots evenly.
    pub(crate) fn all(places: &Places, shards: u16, start: Instant) -> Vec<Self> {
        let size = places.resp.len() / usize::from(shards);
        let group = |index: u16| {
            let slots = usize::from(index) * size..usize::from(index + 1) * size;
            let places = match shards {
                1 => places.clone(),
                _ => places.of_shard(Shard::new(index, shards).unwrap(), slots.clone()),
            };
            Self { slots, places, record: Shared::new(start), round: 0 }
        };
        (0..shards).map(group).collect()
    }

    /// Waits until writes have succeeded in each protocol of the history after `since`.
    pub(crate) fn wait_for_writes(&self, since: Instant, occasion: &str) -> Result<(), String> {
        let limit = self.places.scaled(RECOVERY);
        let works = |by| self.record.lock().works_since(since, by);
        while !(works(Protocol::Resp) && (self.places.has_proxies() || works(Protocol::Http))) {
            if since.elapsed() > limit {
                let nodes = &self.slots;
                return Err(format!(
                    "no writes by RESP or none by HTTP on nodes {nodes:?} for {limit:?} {occasion}"
                ));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        self.record.lock().recovered(since.elapsed());
        Ok(())
    }

    /// Waits until the nodes have the same state at the same index.
    pub(crate) fn check_converged(&self, cluster: &Cluster) -> Result<(), String> {
        let compare = || cluster.assert_group_converged(self.slots.clone());
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(compare)).map_err(|cause| {
            let text = cause.downcast_ref::<String>().cloned();
            text.unwrap_or_else(|| "the nodes do not agree".into())
        })
    }
}
