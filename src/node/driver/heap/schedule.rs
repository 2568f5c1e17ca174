//! Decides when a defragmentation pass is worth its CPU time.
//!
//! *Waste* is the part of the heap that data and known buffers do not explain. Some of it is not
//! fragmentation, so the waste that a pass fails to remove becomes the baseline for the next one.

use std::time::Duration;

use raftkv_storage::types::Index;
use tokio::time::Instant;

/// A baseline may hide new fragmentation, so it is dropped after this long, if there were writes.
const BASELINE_TIME: Duration = Duration::from_secs(60);
/// While memory is plentiful, passes are this many times their duration apart.
const PAUSE_FACTOR: u32 = 4;

/// One measurement, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) heap: u64,
    pub(super) data: u64,
    /// The log in memory, and working memory.
    pub(super) buffers: u64,
    pub(super) applied: Index,
}

impl Sample {
    fn waste(self) -> u64 {
        self.heap.saturating_sub(self.data + self.buffers)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Return free pages to the OS, which may make a pass unnecessary.
    Purge,
    BeginPass,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeapPhase {
    Idle,
    Purged,
    Running,
    /// The next sample shows what the pass has achieved.
    Ended,
}

#[derive(Debug)]
pub(super) struct Schedule {
    node_bytes: u64,
    state: HeapPhase,
    baseline: u64,
    /// The start of the last pass, and the most data since then.
    before: Sample,
    began_at: Instant,
    data_peak: u64,
    ended_at: Instant,
}

impl Schedule {
    pub(super) fn new(node_bytes: u64, now: Instant) -> Self {
        let (state, before) = (HeapPhase::Idle, Sample::default());
        Self { node_bytes, state, baseline: 0, before, began_at: now, data_peak: 0, ended_at: now }
    }

    pub(super) fn is_urgent(&self, sample: Sample) -> bool {
        sample.heap > self.node_bytes / 2
    }

    pub(super) fn end_pass(&mut self) {
        self.state = HeapPhase::Ended;
    }

    pub(super) fn observe(&mut self, sample: Sample, now: Instant) -> Option<Action> {
        self.data_peak = self.data_peak.max(sample.data);
        let previous = self.state;
        let (state, action) = match previous {
            HeapPhase::Running => (HeapPhase::Running, None),
            HeapPhase::Ended => {
                self.set_baseline(sample, now);
                (HeapPhase::Idle, None)
            }
            _ if !self.is_due(sample, now) => (HeapPhase::Idle, None),
            HeapPhase::Idle => (HeapPhase::Purged, Some(Action::Purge)),
            HeapPhase::Purged => {
                (self.before, self.began_at, self.data_peak) = (sample, now, sample.data);
                (HeapPhase::Running, Some(Action::BeginPass))
            }
        };
        self.state = state;
        action
    }

    /// Returns the waste above the baseline that justifies a pass.
    fn threshold(&self, sample: Sample) -> u64 {
        if self.is_urgent(sample) {
            (sample.data / 8).max(self.node_bytes / 32)
        } else {
            (sample.data / 2).max((self.node_bytes / 8).min(128 << 20))
        }
    }

    fn is_due(&mut self, sample: Sample, now: Instant) -> bool {
        let idle = now - self.ended_at;
        let is_outdated = idle >= BASELINE_TIME && sample.applied != self.before.applied;
        self.baseline = if is_outdated { 0 } else { self.baseline.min(sample.waste()) };
        let factor = if self.is_urgent(sample) { 0 } else { PAUSE_FACTOR };
        sample.waste() - self.baseline > self.threshold(sample)
            && idle >= ((self.ended_at - self.began_at) * factor).min(BASELINE_TIME)
    }

    /// A pass that has helped is followed by another. Otherwise the waste stays, except for what
    /// deletes have added since the pass began.
    fn set_baseline(&mut self, sample: Sample, now: Instant) {
        let has_helped = self.before.waste() > sample.waste() + self.threshold(sample) / 4;
        let deleted = self.data_peak - sample.data;
        let lasting = sample.waste().saturating_sub(deleted).min(self.before.waste());
        self.baseline = if has_helped { 0 } else { lasting };
        self.ended_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Node {
        schedule: Schedule,
        now: Instant,
        applied: Index,
    }

    impl Node {
        fn new() -> Self {
            let now = Instant::now();
            Self { schedule: Schedule::new(512 << 20, now), now, applied: 0 }
        }

        /// Samples these MiB for some seconds, and returns whether a pass has begun.
        fn begins_pass(&mut self, heap: u64, data: u64, seconds: u32) -> bool {
            let (heap, data) = (heap << 20, data << 20);
            (0..seconds).any(|_| {
                self.now += Duration::from_secs(1);
                let sample = Sample { heap, data, buffers: 0, applied: self.applied };
                self.schedule.observe(sample, self.now) == Some(Action::BeginPass)
            })
        }
    }

    #[test]
    fn no_pass_runs_for_little_waste_or_if_a_purge_removes_it() {
        let mut node = Node::new();
        assert!(!node.begins_pass(180, 128, 100));
        assert!(!node.begins_pass(400, 128, 1) && !node.begins_pass(180, 128, 100));
    }

    #[test]
    fn passes_repeat_until_one_does_not_help() {
        let mut node = Node::new();
        for heap in [400, 300] {
            assert!(node.begins_pass(heap, 50, 3));
            node.schedule.end_pass();
        }
        assert!(!node.begins_pass(300, 50, 1_000), "an idle node stays idle");
        node.applied += 1;
        assert!(node.begins_pass(300, 50, 3));
        node.schedule.end_pass();
        assert!(!node.begins_pass(300, 50, 10) && node.begins_pass(330, 50, 3));
    }

    #[test]
    fn deletes_during_a_pass_cause_another() {
        let mut node = Node::new();
        assert!(node.begins_pass(300, 128, 3));
        node.schedule.end_pass();
        assert!(node.begins_pass(300, 10, 3));
    }
}
