//! Work budget: limits what one event-loop iteration applies and reads.
//!
//! An expensive entry or read is offloaded. The sum is limited too, because many cheap ones also
//! stall the event loop.

use raftkv_storage::keyspace::command::{Batch, EntryHeader, Reads};
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::keyspace::{Cost, Keyspace, Reply};
use raftkv_storage::types::Entry;

use crate::limits::Limits;

/// The most stream entries that a blocking read returns from the event loop, over all its keys.
const INLINE_STREAM_ENTRIES_MAX: usize = 1024;

/// The work of the current iteration. A cost is the estimated number of elements visited.
#[derive(Debug, Default)]
pub(super) struct Budget {
    entry_bytes: usize,
    entry_cost: usize,
    read_cost: usize,
}

impl Budget {
    pub(super) fn allows_entry(&self, limits: &Limits) -> bool {
        self.entry_bytes <= limits.apply_bytes_per_iteration()
            && self.entry_cost <= limits.entries_on_loop()
    }

    pub(super) fn allows_read(&self, limits: &Limits) -> bool {
        self.read_cost <= limits.entries_on_loop()
    }

    pub(super) fn charge_entry(&mut self, entry: &Entry, cost: usize) {
        self.entry_bytes += entry.payload.size();
        self.entry_cost += cost;
    }

    /// Leaves all further entries to the next iteration.
    pub(super) fn exhaust_entries(&mut self, limits: &Limits) {
        self.entry_cost = limits.entries_on_loop().saturating_add(1);
    }

    pub(super) fn charge_read(&mut self, cost: usize) {
        self.read_cost += cost;
    }

    /// Charges reads, which may be an attempt of `call`. Returns false if they must be offloaded.
    pub(super) fn charge_reads(
        &mut self,
        reads: &Reads,
        call: Option<&BlockedCall>,
        keyspace: &Keyspace,
        limits: &Limits,
    ) -> bool {
        let Cost::Light(cost) = keyspace.estimate_cost(reads, limits.entries_on_loop()) else {
            // A client that tails a long stream gets few entries each time.
            return call.is_some_and(|call| !has_large_reply(call, keyspace));
        };
        self.read_cost += cost;
        true
    }
}

/// Probes whether a blocking stream read would return too many entries for the event loop.
fn has_large_reply(blocked: &BlockedCall, keyspace: &Keyspace) -> bool {
    let call = &blocked.call;
    let count = (INLINE_STREAM_ENTRIES_MAX / call.waited_keys().len().max(1)).max(1);
    let (probe, _) =
        Batch::attempt(&blocked.with_call(call.counted(count))).into_parts(EntryHeader::new(0, 0));
    match &keyspace.read(&probe, 0)[..] {
        [Reply::ByKey(found)] => found.iter().any(|(_, entries)| match entries {
            Reply::Array(entries) => entries.len() >= count,
            _ => true,
        }),
        _ => false,
    }
}
