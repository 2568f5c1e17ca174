//! Statistics by command: calls, time and latency, for INFO, LATENCY HISTOGRAM and `/metrics`.
//!
//! There is one slot per command and subcommand of the table, so no client can add a label.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{self as table, Spec};
use raftkv_storage::outcome::Error;

use super::counter::Counter;
use super::histogram::{self, Buckets, FINE_BOUNDS_NS, Histogram};

/// The slots by name. Commands have their position in the table, and subcommands follow them.
static SLOTS: LazyLock<HashMap<&'static str, usize>> = LazyLock::new(|| {
    let subcommands = table::all().iter().flat_map(|spec| spec.subcommands);
    table::all().iter().chain(subcommands).map(|spec| spec.name).zip(0..).collect()
});

/// The result of a call, as `INFO commandstats` classifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallStatus {
    Done,
    /// It ran and returned an error.
    Failed,
    /// It did not run.
    Rejected,
}

impl CallStatus {
    /// Classifies an executed call by its reply.
    pub(crate) fn of(reply: &Reply) -> Self {
        if matches!(reply, Reply::Error(_)) { Self::Failed } else { Self::Done }
    }

    /// Classifies a call whose batch failed.
    pub(crate) fn of_error(error: &Error) -> Self {
        if *error == Error::Unknown { Self::Failed } else { Self::Rejected }
    }
}

/// The time of a command that has run in a batch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timing {
    /// The duration of the batch, for which the client has waited.
    pub(crate) duration: Duration,
    /// The command's equal part of it.
    share_ns: u64,
}

impl Timing {
    pub(crate) fn new(duration: Duration, commands: usize) -> Self {
        let ns = histogram::nanoseconds(duration);
        Self { duration, share_ns: if commands > 1 { ns / commands as u64 } else { ns } }
    }

    /// Returns the command's part of the duration.
    pub(crate) fn share(self) -> Duration {
        Duration::from_nanos(self.share_ns)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Calls {
    /// Calls that ran.
    pub(crate) done: Counter,
    /// Calls that ran and returned an error.
    pub(crate) failed: Counter,
    /// Calls that did not run.
    pub(crate) rejected: Counter,
    pub(crate) time_ns: Counter,
    /// Allocated by the first call, since most commands are never used.
    latency: OnceLock<Histogram>,
}

impl Calls {
    /// Returns the durations since the last reset, if there are any.
    pub(crate) fn latency(&self) -> Option<Buckets> {
        self.latency.get().map(Histogram::buckets).filter(|buckets| buckets.count() > 0)
    }
}

/// The calls of all commands.
#[derive(Debug)]
pub(crate) struct CommandStats {
    slots: Box<[Calls]>,
    /// `latency-tracking`.
    tracks_latency: AtomicBool,
}

impl Default for CommandStats {
    fn default() -> Self {
        let slots = SLOTS.iter().map(|_| Calls::default()).collect();
        Self { slots, tracks_latency: true.into() }
    }
}

impl CommandStats {
    /// Records `count` calls of a command or subcommand that have the same result and timing.
    pub(crate) fn record(&self, spec: &Spec, status: CallStatus, count: u64, timing: Timing) {
        // Only a subcommand needs the look-up by name.
        let slot = table::all().element_offset(spec).map(|slot| &self.slots[slot]);
        let Some(calls) = slot.or_else(|| self.get(spec.name)) else { return };
        match status {
            CallStatus::Rejected => return calls.rejected.add(count),
            CallStatus::Failed => calls.failed.add(count),
            CallStatus::Done => {}
        }
        calls.done.add(count);
        calls.time_ns.add(timing.share_ns.saturating_mul(count));
        if self.tracks_latency() {
            let latency = calls.latency.get_or_init(|| Histogram::new(FINE_BOUNDS_NS));
            latency.count(timing.duration, count);
        }
    }

    /// Returns the calls of a command or subcommand by its full name, such as `client|id`.
    #[inline(never)]
    pub(crate) fn get(&self, name: &str) -> Option<&Calls> {
        SLOTS.get(name).map(|slot| &self.slots[*slot])
    }

    /// Returns the commands that have been called since the node started, ordered by name.
    pub(crate) fn called(&self) -> Vec<(&'static str, &Calls)> {
        let all = SLOTS.iter().map(|(name, slot)| (*name, &self.slots[*slot]));
        let mut called: Vec<_> =
            all.filter(|(_, calls)| calls.done.total() > 0 || calls.rejected.total() > 0).collect();
        called.sort_unstable_by_key(|(name, _)| *name);
        called
    }

    pub(crate) fn tracks_latency(&self) -> bool {
        self.tracks_latency.load(Relaxed)
    }

    pub(crate) fn set_tracks_latency(&self, tracks_latency: bool) {
        self.tracks_latency.store(tracks_latency, Relaxed);
    }

    pub(super) fn reset(&self) {
        for Calls { done, failed, rejected, time_ns, latency } in &self.slots {
            [done, failed, rejected, time_ns].into_iter().for_each(Counter::reset);
            latency.get().into_iter().for_each(Histogram::clear);
        }
    }
}
