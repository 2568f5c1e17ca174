//! Tells the replica how much CPU time this node gets, and how much it sends.

use raftkv_frontends::metrics::Metrics;
use raftkv_raft::Role;
use raftkv_replica::{Input, Replica, Sample};
use tokio::time::Instant;

use crate::process::cpu_probe::CpuProbe;

#[derive(Debug)]
pub(super) struct Load {
    probe: CpuProbe,
    /// The time of the last sample, and the totals of log bytes and reply bytes at that time.
    last: Option<(Instant, u64, u64)>,
}

impl Load {
    pub(super) fn new(probe: CpuProbe) -> Self {
        Self { probe, last: None }
    }

    /// Passes on the probe's sample, if there is a new one, and the traffic since the last one.
    pub(super) fn tick(&mut self, replica: &mut Replica, metrics: &Metrics, now: Instant) {
        let Some(sample) = self.probe.take() else { return };
        replica.handle(Input::Measured(sample));
        let raft = replica.raft();
        let (log_bytes, reply_bytes) = (raft.total_log_bytes() as u64, metrics.reply_bytes.total());
        let Some(last) = self.last.replace((now, log_bytes, reply_bytes)) else { return };
        let leads = raft.role() == Role::Leader;
        let followers = if leads { raft.configuration().members().len() as u64 - 1 } else { 0 };
        let bytes =
            log_bytes.saturating_sub(last.1) * followers + reply_bytes.saturating_sub(last.2);
        let bytes_per_s = bytes as f64 / (now - last.0).as_secs_f64();
        replica.handle(Input::Measured(Sample::Traffic(bytes_per_s as u64)));
    }
}
