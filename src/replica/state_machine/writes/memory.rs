//! Memory limit (`maxmemory`): admission of writes on the leader, and the out-of-memory alarm.
//!
//! From feature level 2 on, the keyspace enforces the limit at apply, and the leader only keeps the
//! replicated default equal to the voters' smallest `--maxmemory`. At level 1 every entry must
//! apply as in the first release, so the leader estimates each batch and refuses it before
//! proposing.
//!
//! From level 8 on, apply lets a cache pass the limit, so the leader holds writes and scripts while
//! its evictions are behind.

use raftkv_raft::Raft;
use raftkv_storage::health::{Alarm, Health};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};

use crate::state_machine::context::ReplicaContext;
use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::Settings;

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

/// This node's enforcement of the limit at feature level 1.
#[derive(Debug, Default)]
pub(super) struct MemoryLimit {
    /// Whether `CONFIG SET maxmemory 0` has raised this node's limit to what the voters can hold.
    is_unlimited: bool,
}

impl MemoryLimit {
    /// Returns the limit in force, in bytes. Zero means no limit.
    fn maxmemory(&self, raft: &Raft, keyspace: &Keyspace, peers: &Peers) -> u64 {
        match keyspace.cluster().level {
            FeatureLevel::V1 if self.is_unlimited => {
                peers.smallest_bound(raft, Settings::maxmemory_max).unwrap_or(0)
            }
            FeatureLevel::V1 => peers.smallest_maxmemory(raft).unwrap_or(0),
            _ => keyspace.cluster().maxmemory(),
        }
    }

    /// Handles `CONFIG SET maxmemory 0` at level 1, where the first release accepted it on any
    /// node. Returns whether the batch was that command.
    pub(super) fn try_lift(&mut self, batch: &Batch, level: FeatureLevel) -> bool {
        let is_lifted = !level.has_cluster_state()
            && AdminEntry::of_batch(batch) == Some(AdminEntry::SetMaxmemory(Some(0)));
        self.is_unlimited |= is_lifted;
        is_lifted
    }

    /// On a leader at level 1, reserves memory for the next entry, or returns the replies that
    /// refuse it.
    pub(super) fn reserve(
        &self,
        batch: &Batch,
        cx: &mut ReplicaContext<'_>,
    ) -> Result<(), Vec<Reply>> {
        let is_level_1 = !cx.applier.proposal_level().has_cluster_state();
        let Some(leadership) = cx.leadership.as_mut().filter(|_| is_level_1) else { return Ok(()) };
        let keyspace = cx.applier.keyspace();
        let limit @ 1.. = self.maxmemory(cx.raft, keyspace, cx.peers) else { return Ok(()) };
        let (applied, next) = (cx.applier.applied(cx.raft), cx.raft.last().index + 1);
        let reserved = leadership.reservations.outstanding_bytes(applied, next);
        let value_bytes = cx.limits.logged_value_bytes() as usize;
        let growth = keyspace.check_growth(batch, reserved, limit, value_bytes)?;
        leadership.reservations.add(next, growth);
        Ok(())
    }

    /// Adds the memory figures and their alarm to `health`.
    pub(super) fn check(
        &self,
        raft: &Raft,
        keyspace: &Keyspace,
        peers: &Peers,
        health: &mut Health,
    ) {
        let (used, limit) = (keyspace.used_memory(), self.maxmemory(raft, keyspace, peers));
        (health.used_memory_dataset, health.maxmemory) = (used, limit);
        (health.search_indexes, health.used_memory_search) = keyspace.search_indexes();
        (health.cache_keys, health.used_memory_cache) =
            (keyspace.cache_keys(), keyspace.cache_bytes());
        if limit > 0 && used > limit && health.cache_keys == 0 {
            let message = format!(
                "out of memory: the data exceeds maxmemory ({limit} bytes), so writes that add \
                 data are refused; delete keys, or raise the limit (--maxmemory, CONFIG SET). If \
                 the workers of a full queue get OOM too, stop its producers, and raise the limit \
                 with 'CONFIG SET maxmemory SIZE' until the queue is empty"
            );
            health.alarms.push(Alarm::new("out_of_memory", None, message));
        }
    }
}
