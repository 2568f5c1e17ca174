//! Memory limit (`maxmemory`): backpressure on the leader, and the out-of-memory alarm.
//!
//! The keyspace enforces the limit at apply, and the leader only keeps the replicated default equal
//! to the voters' smallest `--maxmemory`. Apply lets a cache pass the limit, so the leader holds
//! writes and scripts while its evictions are behind.

use raftkv_storage::health::{Alarm, Health};
use raftkv_storage::keyspace::Keyspace;

use crate::state_machine::context::ReplicaContext;

/// Returns the sizes and the remedy for a node that cannot hold the data.
pub fn explain_shortage(maxmemory: u64, required: u64) -> String {
    format!(
        "its maxmemory is {maxmemory} bytes, and the data needs {required} bytes; restart it with \
         more memory (--node-memory, --maxmemory), or delete keys"
    )
}

/// Holds writes and scripts on a leader whose evictions are behind.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    /// Whether writes wait.
    pub(super) holds_writes: bool,
    /// Whether script jobs wait. Only [`Backpressure::update`] sets it, so when the leader has
    /// caught up, the held writes cannot starve the scripts.
    pub(super) holds_scripts: bool,
}

impl Backpressure {
    /// Rechecks whether evictions are behind. The caller must then release the held writes.
    pub(super) fn update(&mut self, cx: &mut ReplicaContext<'_>) {
        self.holds_writes = is_eviction_behind(cx);
        self.holds_scripts = self.holds_writes;
    }

    /// Counts the last entry of the log, which is expected to add `growth` bytes.
    pub(super) fn note_entry(&mut self, growth: u32, cx: &mut ReplicaContext<'_>) {
        if let Some(leadership) = cx.leadership {
            leadership.reservations.add(cx.raft.last().index, growth.into());
            self.holds_writes |= is_eviction_behind(cx);
        }
    }
}

fn is_eviction_behind(cx: &mut ReplicaContext<'_>) -> bool {
    let keyspace = cx.applier.keyspace();
    let Some(leadership) = cx.leadership.as_mut().filter(|_| keyspace.defers_eviction()) else {
        return false;
    };
    let (applied, next) = (cx.applier.applied(cx.raft), cx.raft.last().index + 1);
    let growth = leadership.reservations.outstanding_bytes(applied, next);
    leadership.evictor.is_behind(keyspace, growth)
}

/// Adds the memory figures and their alarm to `health`.
pub(super) fn check(keyspace: &Keyspace, health: &mut Health) {
    let (used, limit) = (keyspace.used_memory(), keyspace.cluster().maxmemory());
    (health.used_memory_dataset, health.maxmemory) = (used, limit);
    (health.search_indexes, health.used_memory_search) = keyspace.search_indexes();
    (health.cache_keys, health.used_memory_cache) = (keyspace.cache_keys(), keyspace.cache_bytes());
    if limit > 0 && used > limit && health.cache_keys == 0 {
        let message = format!(
            "out of memory: the data exceeds maxmemory ({limit} bytes), so writes that add \
             data are refused; delete keys, or raise the limit (--maxmemory, CONFIG SET). If \
             the workers of a full queue get OOM too, stop its producers, and raise the limit \
             with 'CONFIG SET maxmemory SIZE' until the queue is empty. 'raftkv cluster top' shows \
             what fills the memory"
        );
        health.alarms.push(Alarm::new("out_of_memory", None, message));
    }
}
