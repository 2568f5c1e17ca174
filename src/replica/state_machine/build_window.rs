//! Flow control for the log entries that build search indexes.
//!
//! Each such entry is a *step*. The leader keeps just enough steps in flight that the next one is
//! committed when it has applied the last. A build is then limited by the CPU, not by the commit
//! latency, and no standing queue of steps delays a client's write. As in TCP Vegas:
//!
//! | Observation | Window |
//! |---|---|
//! | A step is applied, and the next is not committed | Grows by one |
//! | Committed steps have waited throughout a round trip | Shrinks by their least number |
//! | A follower reports that it is behind with apply | Is halved, and unused until it catches up |
//! | A step has panicked | Is one step, and closed for a time that doubles |

use std::collections::VecDeque;

use raftkv_storage::types::Index;

use crate::limits::Limits;

/// The most steps in flight. They cover a commit latency of a few hundred milliseconds.
const WINDOW_MAX: usize = 256;
/// A follower is behind if the entries that wait for its apply span more log time than this.
const APPLY_LAG_MS_MAX: u64 = 200;
/// While a follower is behind, one step is still proposed at this interval, so the build continues.
const THROTTLED_INTERVAL_MS: u64 = 100;
/// The first and the longest pause after a step that has panicked.
const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 60_000;

/// Returns the size of a step. An iteration applies only one, so a request waits for about one step
/// each time it passes an event loop.
pub(super) fn step_elements(limits: &Limits) -> usize {
    limits.entries_on_loop() / 4
}

/// The steps that a leader has proposed, and how many it may have in flight.
#[derive(Debug, Default)]
pub(super) struct BuildWindow {
    /// The steps that were not applied at the last update.
    in_flight: VecDeque<Index>,
    /// The size of the window, less the one step that is always allowed.
    extra: usize,
    /// A round trip ends when a step after this one is applied.
    round_start: Index,
    /// The fewest committed steps that have waited during this round trip.
    least_waiting: usize,
    is_throttled: bool,
    proposed_ms: u64,
    /// The length and the monotonic end of the last pause.
    pause_ms: u64,
    paused_until_ms: u64,
}

impl BuildWindow {
    /// Shrinks the window to one step for the next build, whose steps may take longer.
    pub(super) fn reset(&mut self) {
        (self.extra, self.pause_ms, self.paused_until_ms) = (0, 0, 0);
    }

    /// Pauses the build if the skipped entry is a step, because the next step would panic too.
    pub(super) fn note_skip(&mut self, entry: Index, now_ms: u64) {
        if self.in_flight.contains(&entry) && now_ms >= self.paused_until_ms {
            self.pause_ms = (2 * self.pause_ms).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
            (self.extra, self.paused_until_ms) = (0, now_ms + self.pause_ms);
        }
    }

    /// Adapts the window to the leader's progress, and to the longest apply lag of a follower.
    pub(super) fn update(&mut self, applied: Index, committed: Index, apply_lag_ms: u64) {
        let is_throttled = apply_lag_ms > APPLY_LAG_MS_MAX;
        if is_throttled && !self.is_throttled {
            self.extra /= 2;
        }
        self.is_throttled = is_throttled;
        let done = self.in_flight.partition_point(|step| *step <= applied);
        let newest = self.in_flight.drain(..done).next_back();
        let Some(newest) = newest.filter(|_| !is_throttled) else { return };
        let waiting = self.in_flight.partition_point(|step| *step <= committed);
        self.least_waiting = self.least_waiting.min(waiting);
        if waiting == 0 {
            self.extra = (self.extra + 1).min(WINDOW_MAX - 1);
        }
        if newest > self.round_start {
            self.extra = self.extra.saturating_sub(self.least_waiting);
            self.round_start = self.in_flight.back().copied().unwrap_or(newest);
            self.least_waiting = usize::MAX;
        }
    }

    /// Returns whether another step may be proposed, at a monotonic time.
    pub(super) fn is_open(&self, applied: Index, now_ms: u64) -> bool {
        let unapplied = self.in_flight.len() - self.in_flight.partition_point(|it| *it <= applied);
        if now_ms < self.paused_until_ms {
            false
        } else if self.is_throttled {
            unapplied == 0 && now_ms.saturating_sub(self.proposed_ms) >= THROTTLED_INTERVAL_MS
        } else {
            unapplied <= self.extra
        }
    }

    pub(super) fn note_proposal(&mut self, step: Index, now_ms: u64) {
        assert!(self.in_flight.back() < Some(&step), "the steps of a build must be in log order");
        self.in_flight.push_back(step);
        self.proposed_ms = now_ms;
    }
}
