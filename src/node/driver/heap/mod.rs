//! Heap supervision: samples the memory that the process really uses, defragments the keyspace in
//! short slices of the event loop, and raises the alarm `memory_high`.

mod schedule;

use std::sync::Arc;
use std::time::Duration;

use raftkv_replica::Replica;
use raftkv_storage::health::Alarm;
use raftkv_storage::keyspace::defragment::{Cursor, Progress};
use raftkv_storage::platform;
use raftkv_storage::platform::allocator;
use raftkv_support::task;
use tokio::time::Instant;
use tracing::debug;

use crate::shared::NodeShared;
use schedule::{Action, Sample, Schedule};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The sampling interval on an idle node whose heap has stopped changing.
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a pass may take from each tick, normally and when memory is short.
const SLICE: Duration = Duration::from_millis(1);
const URGENT_SLICE: Duration = Duration::from_millis(3);
/// The bytes that are copied between two looks at the clock.
const STEP_BYTES: usize = 64 << 10;
/// The alarm is raised and cleared at these percentages of the node's memory.
const RAISE_PERCENT: u64 = 90;
const CLEAR_PERCENT: u64 = 85;
/// Diskless snapshots are aborted from this percentage on, before requests are refused.
const SHORT_PERCENT: u64 = 75;

#[derive(Debug)]
pub(super) struct Heap {
    shared: Arc<NodeShared>,
    schedule: Schedule,
    sample: Sample,
    sampled_at: Instant,
    pass: Option<Cursor>,
    is_high: bool,
    /// Whether the last two samples were equal, and the node has been idle since.
    is_unchanged: bool,
}

impl Heap {
    pub(super) fn new(shared: Arc<NodeShared>, now: Instant) -> Self {
        Self {
            schedule: Schedule::new(shared.limits.node_memory_bytes(), now),
            shared,
            sample: Sample::default(),
            sampled_at: now,
            pass: None,
            is_high: false,
            is_unchanged: false,
        }
    }

    pub(super) fn tick(&mut self, replica: &mut Replica, is_busy: bool, now: Instant) {
        self.is_unchanged &= !is_busy;
        let interval = if self.is_unchanged { IDLE_SAMPLE_INTERVAL } else { SAMPLE_INTERVAL };
        // The heap of an embedded node is mostly that of its program, so it is not supervised.
        if self.shared.host.owns_process && now - self.sampled_at >= interval {
            self.sampled_at = now;
            self.take_sample(replica, now);
        }
        self.shared.metrics.record_dataset_bytes(replica.keyspace().used_memory());
        self.shared.metrics.defragmenting.set(self.pass.is_some().into());
        let Some(cursor) = &mut self.pass else { return };
        let slice = if self.schedule.is_urgent(self.sample) { URGENT_SLICE } else { SLICE };
        let mut progress = replica.defragment(cursor, STEP_BYTES);
        while progress == Progress::Unfinished && now.elapsed() < slice {
            progress = replica.defragment(cursor, STEP_BYTES);
        }
        if progress == Progress::Finished {
            (self.pass, self.sampled_at) = (None, now);
            self.schedule.end_pass();
            purge();
        }
    }

    pub(super) fn is_defragmenting(&self) -> bool {
        self.pass.is_some()
    }

    /// Returns whether too little memory is free for a diskless snapshot, or that is not known.
    pub(super) fn may_be_short(&self) -> bool {
        self.sample.heap == 0
            || self.sample.heap >= self.shared.limits.node_memory_bytes() / 100 * SHORT_PERCENT
    }

    pub(super) fn alarm(&self) -> Option<Alarm> {
        self.is_high.then(|| {
            let message = format!(
                "high memory use: the process uses more than {CLEAR_PERCENT}% of the node's {} \
                 bytes, and may be killed; delete keys, lower maxmemory, or give the node more \
                 memory (--node-memory). 'raftkv cluster top' shows what fills the memory",
                self.shared.limits.node_memory_bytes()
            );
            Alarm::new("memory_high", None, message)
        })
    }

    fn take_sample(&mut self, replica: &Replica, now: Instant) {
        let Some(heap) = platform::process().heap_memory() else { return };
        let buffers = replica.raft().log_bytes_in_memory() + self.shared.working_memory.used();
        let (data, applied) = (replica.keyspace().used_memory(), replica.keyspace().applied());
        self.is_unchanged = (heap, applied) == (self.sample.heap, self.sample.applied);
        self.sample = Sample { heap, data, buffers: buffers as u64, applied };
        let percent = if self.is_high { CLEAR_PERCENT } else { RAISE_PERCENT };
        self.is_high = heap >= self.shared.limits.node_memory_bytes() / 100 * percent;
        self.shared.working_memory.set_node_full(self.is_high);
        match self.schedule.observe(self.sample, now) {
            Some(Action::Purge) => purge(),
            Some(Action::BeginPass) => {
                debug!(heap_bytes = heap, data_bytes = data, "defragmenting");
                self.pass = Some(Cursor::default());
            }
            None => {}
        }
    }
}

/// Returns free pages to the OS. Most of that work is done on a worker thread.
fn purge() {
    allocator::release_free_memory();
    task::spawn_blocking(allocator::purge);
}
