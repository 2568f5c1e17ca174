//! Keeps the memory limits of CONFIG SET within the memory of the smallest voter.
//!
//! These limits are replicated and durable, so one that is too high would kill every node, and kill
//! it again after each restart.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{ClusterLimits, Reply};
use raftkv_storage::log::warn;

use super::Writes;
use crate::state_machine::context::ReplicaContext;
use crate::state_machine::peers::report::Settings;

const SCRIPT_MEMORY: &str = "script-memory-limit";

/// On the leader, checks a write that may be a CONFIG SET. Returns the `maxmemory` that it sets, if
/// any, or the reply that refuses it.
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
        return require("maxmemory", bytes, Settings::maxmemory_max).map(|()| Some(bytes));
    }
    if let Some(bytes) = ClusterLimits::number_in(batch, SCRIPT_MEMORY) {
        require(SCRIPT_MEMORY, bytes, Settings::script_memory_max)?;
    }
    Ok(None)
}

/// On the leader, proposes the highest `maxmemory` that the voters can hold, if `configured` is
/// higher. Zero is higher than any limit.
pub(crate) fn lower_maxmemory(configured: u64, writes: &Writes, cx: &mut ReplicaContext<'_>) {
    let most = cx.peers.smallest_bound(cx.raft, Settings::maxmemory_max);
    let Some(most) = most.filter(|most| !(1..=*most).contains(&configured)) else { return };
    let (_, payload) = AdminEntry::SetMaxmemory(Some(most)).batch().into_parts(cx.stamp());
    if payload.is_some_and(|payload| writes.propose(payload, cx.raft).is_ok()) && configured > 0 {
        warn!(configured, most, "lowering maxmemory to what the smallest voter can hold");
    }
}
