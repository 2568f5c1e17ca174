//! Joined batches on the leader: decides how many steps of a pipeline share one log entry.
//!
//! The steps run on the script thread, which holds all other writes. So the leader stops before an
//! expensive step. The client submits the rest after the replies, and that step then runs as an
//! ordinary batch.

use raftkv_storage::keyspace::command::{Batch, EntryHeader, StepKind};

use super::context::ReplicaContext;

/// Shortens a joined batch to the steps that run now. Any other batch is left as it is.
pub(super) fn limit(batch: &mut Batch, header: EntryHeader, cx: &ReplicaContext<'_>) {
    let (steps, keyspace) = (batch.steps(), cx.applier.keyspace());
    let Some(first) = steps.first().filter(|_| cx.leadership.is_some()) else { return };
    let cost_max = cx.limits.entries_on_loop();
    // Alone, an attempt that finds nothing needs no log entry.
    let will_block = first.kind == StepKind::Attempt
        && keyspace.dry_run(&first.batch, header, cost_max).is_some();
    let count = if will_block { 1 } else { keyspace.count_cheap_steps(steps, cost_max) };
    batch.keep_steps(count);
}
