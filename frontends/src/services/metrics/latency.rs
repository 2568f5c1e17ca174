//! The latency monitor: recent spikes by event, for the LATENCY command.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use super::counter::unix_s;

/// The samples that are kept per event, as in Redis.
const SAMPLES_MAX: usize = 160;

/// A kind of delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LatencyEvent {
    /// A command, or a batch of them.
    Command,
    /// From the proposal of a log entry to its commit.
    Commit,
    /// A write and sync of the log.
    Fsync,
}

impl LatencyEvent {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Commit => "commit",
            Self::Fsync => "fsync",
        }
    }
}

/// The highest latency within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) unix_s: u64,
    pub(crate) ms: u64,
}

/// The spikes of one event.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    /// Oldest first.
    pub(crate) samples: VecDeque<Sample>,
    /// The highest latency since the last reset, also among the samples that were dropped.
    pub(crate) max_ms: u64,
}

impl Series {
    fn add(&mut self, sample: Sample) {
        self.max_ms = self.max_ms.max(sample.ms);
        match self.samples.back_mut() {
            Some(last) if last.unix_s == sample.unix_s => last.ms = last.ms.max(sample.ms),
            _ => self.samples.push_back(sample),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }
}

/// The spikes of all events.
#[derive(Debug, Default)]
pub(crate) struct LatencyMonitor {
    /// `latency-monitor-threshold`. Zero turns the monitor off.
    threshold_ms: AtomicU64,
    events: Mutex<BTreeMap<LatencyEvent, Series>>,
}

impl LatencyMonitor {
    pub(crate) fn threshold_ms(&self) -> u64 {
        self.threshold_ms.load(Relaxed)
    }

    pub(crate) fn set_threshold_ms(&self, ms: u64) {
        self.threshold_ms.store(ms, Relaxed);
    }

    /// Records a duration if it reaches the threshold. Otherwise it costs one atomic load.
    #[inline]
    pub(super) fn record(&self, event: LatencyEvent, duration: Duration) {
        let threshold_ms = self.threshold_ms();
        if threshold_ms > 0 && duration >= Duration::from_millis(threshold_ms) {
            self.add_sample(event, duration);
        }
    }

    #[cold]
    fn add_sample(&self, event: LatencyEvent, duration: Duration) {
        let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let sample = Sample { unix_s: unix_s(SystemTime::now()), ms };
        self.lock().entry(event).or_default().add(sample);
    }

    /// Returns the events that have samples.
    pub(crate) fn events(&self) -> BTreeMap<LatencyEvent, Series> {
        self.lock().clone()
    }

    /// Drops the samples of the selected events. Returns how many of them had any.
    pub(crate) fn reset(&self, is_selected: impl Fn(LatencyEvent) -> bool) -> usize {
        self.lock().extract_if(.., |event, _| is_selected(*event)).count()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<LatencyEvent, Series>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_keeps_the_peak_of_each_recent_second() {
        let mut series = Series::default();
        series.add(Sample { unix_s: 0, ms: 900 });
        for unix_s in 1..=SAMPLES_MAX as u64 {
            [5, 9, 7].into_iter().for_each(|ms| series.add(Sample { unix_s, ms }));
        }
        assert_eq!((series.samples.len(), series.max_ms), (SAMPLES_MAX, 900));
        assert_eq!(series.samples[0], Sample { unix_s: 1, ms: 9 });
    }
}
