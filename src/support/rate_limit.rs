//! GCRA rate limiter, with a sustained rate and a burst size.

use std::time::Duration;

use tokio::time::Instant;

/// A rate limiter that uses the generic cell rate algorithm (GCRA, ITU-T I.371).
#[derive(Debug)]
pub struct RateLimiter {
    per_second: u32,
    /// The burst size, as the time that it takes at the sustained rate.
    burst: Duration,
    /// The theoretical arrival time: when all recorded units are paid for at the sustained rate.
    due: Instant,
}

impl RateLimiter {
    /// Creates a limiter for `per_second` units, with bursts of up to `burst_size`.
    ///
    /// # Panics
    ///
    /// If `per_second` is zero.
    #[must_use]
    pub fn new(per_second: u32, burst_size: u32) -> Self {
        let burst = Duration::from_secs(1) * burst_size / per_second;
        Self { per_second, burst, due: Instant::now() }
    }

    /// Records `count` units. If they exceed the limit, returns how long to wait.
    pub fn record(&mut self, count: u32, now: Instant) -> Option<Duration> {
        let cost = Duration::from_secs(1) * count / self.per_second;
        self.due = self.due.max(now) + cost;
        self.wait(now)
    }

    /// Takes back `count` recorded units.
    pub fn refund(&mut self, count: u32) {
        let cost = Duration::from_secs(1) * count / self.per_second;
        self.due = self.due.checked_sub(cost).unwrap_or(self.due);
    }

    /// Returns how long to wait, if the limit is currently exceeded.
    #[must_use]
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        let debt = self.due.saturating_duration_since(now);
        debt.checked_sub(self.burst).filter(|wait| !wait.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn excess_is_delayed_and_idle_time_earns_at_most_one_burst() {
        let start = Instant::now();
        let mut limiter = RateLimiter::new(1000, 500);
        assert_eq!(limiter.record(500, start), None, "a burst");
        assert_eq!(limiter.record(1, start), Some(Duration::from_millis(1)));
        assert_eq!(limiter.record(1000, start), Some(Duration::from_millis(1001)));
        let later = start + Duration::from_millis(1001);
        assert_eq!(limiter.wait(later), None);
        assert_eq!(
            limiter.record(1, later),
            Some(Duration::from_millis(1)),
            "the burst is used up"
        );
        let much_later = start + Duration::from_secs(3600);
        assert_eq!(limiter.record(500, much_later), None);
        assert_eq!(limiter.record(500, much_later), Some(Duration::from_millis(500)));
    }
}
