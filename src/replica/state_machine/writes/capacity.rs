//! Keeps the memory limits of CONFIG SET within the memory of the smallest voter.
//!
//! These limits are replicated and durable, so one that is too high would kill every node, and kill
//! it again after each restart.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{ClusterLimits, Reply};

use super::Writes;
use crate::state_machine::context::ReplicaContext;
use crate::state_machine::peers::report::Settings;

const SCRIPT_MEMORY: &str = "script-memory-limit";

/// On the leader, checks a write that may be a CONFIG SET. Returns the reply that refuses it. If it
/// removes `maxmemory`, returns the highest limit that fits, which must follow it.
#[inline]
pub(super) fn check(batch: &Batch, cx: &ReplicaContext<'_>) -> Result<Option<u64>, Reply> {
    if batch.is_audited() && cx.leadership.is_some() { check_limits(batch, cx) } else { Ok(None) }
}

#[cold]
fn check_limits(batch: &Batch, cx: &ReplicaContext<'_>) -> Result<Option<u64>, Reply> {
    let require = |name, bytes, bound: fn(Settings) -> Option<u64>| match cx
        .peers
        .smallest_bound(cx.raft, bound)
    {
        Some(most) if bytes > most => Err(Reply::error(format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - argument must be \
             at most {most}, because the smallest voter has no memory for more; to raise \
             that, restart every voter with more memory (--node-memory)"
        ))),
        _ => Ok(()),
    };
    if let Some(AdminEntry::SetMaxmemory(Some(bytes))) = AdminEntry::of_batch(batch) {
        require("maxmemory", bytes, Settings::maxmemory_max)?;
        return Ok(cx
            .peers
            .smallest_bound(cx.raft, Settings::maxmemory_max)
            .filter(|_| bytes == 0));
    }
    if let Some(bytes) = ClusterLimits::number_in(batch, SCRIPT_MEMORY) {
        require(SCRIPT_MEMORY, bytes, Settings::script_memory_max)?;
    }
    Ok(None)
}

/// On the leader, proposes a lower `maxmemory` in place of one that the voters cannot hold.
pub(crate) fn propose_maxmemory(bytes: u64, writes: &Writes, cx: &mut ReplicaContext<'_>) {
    if let (_, Some(payload)) = AdminEntry::SetMaxmemory(Some(bytes)).batch().into_parts(cx.stamp())
    {
        // If this fails, a later tick proposes it again.
        let _ = writes.propose(payload, cx.raft);
    }
}
