//! The measurements by which a simulated process tells its replica how fast it is.

use raftkv_replica::{Input, LocalFacts, Sample};

use crate::plan::SECOND;
use crate::world::World;

/// Every simulated machine has one core.
const ALLOWED_MILLICORES: u64 = 1_000;

/// The state of one machine's measurements. Times are in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// Whether the process measures nothing, and reports no latencies, as just after its start.
    pub(crate) is_unmeasured: bool,
    /// Whether the process claims to take a snapshot, in addition to its real ones.
    pub(crate) has_bulk_work: bool,
    /// Whether the process claims to use its whole CPU quota.
    pub(crate) exhausts_quota: bool,
    /// The total time that the event loop has spent on events.
    pub(crate) busy_us: u64,
    /// The start of the current CPU sample, and the sum of the squared pauses since then.
    sample_since: u64,
    squared_pauses: u64,
}

impl Probe {
    pub(crate) fn note_pause(&mut self, pause: u64) {
        self.squared_pauses += pause * pause;
    }
}

impl World {
    /// Passes a sample to a server's replica, if this run has measurements.
    pub(super) fn measure(&mut self, at: usize, sample: Sample) {
        let server = &mut self.servers[at];
        if self.plan.mechanisms.measures_speed
            && !server.probe.is_unmeasured
            && let Some(process) = &mut server.process
        {
            process.replica.handle(Input::Measured(sample));
        }
    }

    /// Tells the replica about bulk work, and takes a CPU sample once a second.
    pub(super) fn tick_probe(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let (Some(process), probe) = (&mut server.process, &mut server.probe) else { return };
        let facts = LocalFacts {
            has_bulk_work: probe.has_bulk_work || process.is_taking_snapshot,
            ..LocalFacts::default()
        };
        process.replica.handle(Input::LocalFacts(facts));
        let elapsed = self.now - probe.sample_since;
        if elapsed >= SECOND {
            probe.sample_since = self.now;
            let sample = Sample::Cpu {
                stall_us: std::mem::take(&mut probe.squared_pauses) / elapsed,
                used_millicores: if probe.exhausts_quota { ALLOWED_MILLICORES } else { 0 },
                allowed_millicores: ALLOWED_MILLICORES,
            };
            self.measure(at, sample);
        }
    }
}
