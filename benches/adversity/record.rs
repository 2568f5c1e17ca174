//! The results of a run, by phase. A request belongs to the phase in which it was due, and a lost
//! write to the phase in which it was acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use hdrhistogram::Histogram;

use super::phases::Phase;

/// A result arrives within this many phases of the one that it belongs to.
const STARTS_MAX: usize = 100;
/// Only so many violations are printed. All are counted.
const PRINTED_MAX: u64 = 10;

/// The head of a table whose rows end with [`Tally::cells`].
pub(crate) const COLUMNS: &str =
    "p50 ms | p99 ms | p99.9 ms | Maximum ms | Errors | Lost writes | Lock violations";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Violation {
    LostWrite,
    Lock,
}

#[derive(Clone)]
pub(crate) struct Tally {
    latencies_us: Histogram<u64>,
    /// Requests with at least one failed attempt.
    errors: u64,
    lost_writes: u64,
    lock_violations: u64,
}

impl Default for Tally {
    fn default() -> Self {
        let latencies_us = Histogram::new_with_bounds(1, 3_600_000_000, 3).unwrap();
        Self { latencies_us, errors: 0, lost_writes: 0, lock_violations: 0 }
    }
}

impl Tally {
    pub(crate) fn cells(&self) -> String {
        let latencies = [0.5, 0.99, 0.999, 1.0].map(|quantile| self.latency(quantile));
        let Self { errors, lost_writes, lock_violations, .. } = self;
        format!("{} | {errors} | {lost_writes} | {lock_violations}", latencies.join(" | "))
    }

    pub(crate) fn summary(&self) -> String {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| self.latency(quantile));
        let (requests, errors) = (self.latencies_us.len(), self.errors);
        format!("{requests} requests, {errors} errors, p50 {p50}, p99 {p99}, max {max} ms")
    }

    fn latency(&self, quantile: f64) -> String {
        let ms = self.latencies_us.value_at_quantile(quantile) as f64 / 1e3;
        format!("{ms:.digits$}", digits = usize::from(ms < 100.0))
    }
}

/// The single events of a run, for its plot.
#[derive(Clone, Default)]
pub(crate) struct Samples {
    /// Each request's due time and its latency in milliseconds.
    pub(crate) latencies: Vec<(Instant, f64)>,
    /// The due times of the requests with a failed attempt.
    pub(crate) errors: Vec<Instant>,
    pub(crate) violations: Vec<(Instant, Violation)>,
}

#[derive(Clone, Default)]
pub(crate) struct Record {
    /// The latest phases, oldest first.
    pub(crate) starts: VecDeque<(Instant, Phase)>,
    pub(crate) phases: BTreeMap<Phase, Tally>,
    /// The requests of all phases since the caller last took this tally.
    pub(crate) recent: Tally,
    /// `None` if samples are not to be kept.
    pub(crate) samples: Option<Samples>,
    pub(crate) error_reasons: BTreeMap<String, u64>,
    pub(crate) violations: u64,
    /// The successful checks of each invariant, which show that the workload exercises it.
    pub(crate) checks: BTreeMap<&'static str, u64>,
}

impl Record {
    pub(crate) fn begin(&mut self, phase: Phase) {
        if self.starts.len() == STARTS_MAX {
            self.starts.pop_front();
        }
        self.starts.push_back((Instant::now(), phase));
        self.phases.entry(phase).or_default();
    }

    /// Records a request that has just ended, unless it was due before the first phase.
    pub(crate) fn add_request(&mut self, due: Instant, error: Option<String>) {
        let (latency, Some(phase)) = (due.elapsed(), self.phase_at(due)) else { return };
        for tally in [self.phases.entry(phase).or_default(), &mut self.recent] {
            tally.latencies_us.saturating_record(latency.as_micros() as u64);
            tally.errors += u64::from(error.is_some());
        }
        if let Some(samples) = &mut self.samples {
            samples.latencies.push((due, latency.as_secs_f64() * 1e3));
            samples.errors.extend(error.is_some().then_some(due));
        }
        if let Some(reason) = error {
            *self.error_reasons.entry(reason).or_default() += 1;
        }
    }

    pub(crate) fn add_check(&mut self, name: &'static str) {
        *self.checks.entry(name).or_default() += 1;
    }

    pub(crate) fn add_violation(&mut self, violation: Violation, time: Instant, text: &str) {
        let phase = self.phase_at(time).unwrap_or(Phase::Baseline);
        let tally = self.phases.entry(phase).or_default();
        match violation {
            Violation::LostWrite => tally.lost_writes += 1,
            Violation::Lock => tally.lock_violations += 1,
        }
        if let Some(samples) = &mut self.samples {
            samples.violations.push((time, violation));
        }
        self.violations += 1;
        if self.violations <= PRINTED_MAX {
            println!("violation in the phase \"{}\": {text}", phase.name());
        }
    }

    pub(crate) fn summary(&self) -> String {
        format!("passed checks: {:?}; errors: {:?}", self.checks, self.error_reasons)
    }

    pub(crate) fn phase_at(&self, time: Instant) -> Option<Phase> {
        self.starts.iter().rev().find(|(start, _)| *start <= time).map(|(_, phase)| *phase)
    }
}
