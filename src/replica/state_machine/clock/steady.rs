//! Steady clock: the monotonic clock, slewed toward a target time.
//!
//! It measures relative TTLs, so no target may speed it up by much: over any interval it gains at
//! most [`LEAD_MS`] plus 0.1% on the monotonic clock.

/// A target that is further away is not approached.
pub(super) const SLEW_RANGE_MS: u64 = 1_000;
/// How much faster and slower than the monotonic clock it may run, in microseconds per millisecond.
const GAIN_US: u64 = 1;
const LOSS_US: u64 = 5;
/// A target that is no further ahead is shown at once, which hides rounding.
const LEAD_MS: u64 = 5;

/// What is known of the correct time.
#[derive(Clone, Copy, Debug)]
pub(super) enum TimeTarget {
    Unknown,
    AtLeast(u64),
    Exactly(u64),
}

#[derive(Debug, Default)]
pub(super) struct SteadyClock {
    /// The slewed time, without the lead.
    base_us: u64,
    now_ms: u64,
}

impl SteadyClock {
    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(super) fn set(&mut self, time_ms: u64) {
        *self = Self { base_us: time_ms.saturating_mul(1_000), now_ms: time_ms };
    }

    /// Sets the clock if that moves it forward.
    pub(super) fn raise(&mut self, time_ms: u64) {
        if time_ms > self.now_ms {
            self.set(time_ms);
        }
    }

    pub(super) fn advance(&mut self, elapsed_ms: u64, target: TimeTarget) {
        let running_us = self.base_us.saturating_add(elapsed_ms.saturating_mul(1_000));
        let is_near = |time_ms: u64| time_ms.abs_diff(running_us / 1_000) <= SLEW_RANGE_MS;
        let (target_ms, loss_us) = match target {
            TimeTarget::Exactly(time_ms) if is_near(time_ms) => (time_ms, LOSS_US),
            TimeTarget::AtLeast(time_ms) if is_near(time_ms) => (time_ms, 0),
            _ => {
                self.base_us = running_us;
                self.now_ms = self.now_ms.max(running_us / 1_000);
                return;
            }
        };
        let slowest_us = running_us.saturating_sub(elapsed_ms.saturating_mul(loss_us));
        let fastest_us = running_us.saturating_add(elapsed_ms.saturating_mul(GAIN_US));
        self.base_us = target_ms.saturating_mul(1_000).clamp(slowest_us, fastest_us);
        let base_ms = self.base_us / 1_000;
        self.now_ms = self.now_ms.max(target_ms.clamp(base_ms, base_ms + LEAD_MS));
    }
}
