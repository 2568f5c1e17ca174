//! Deadline-based throttling of background work, to protect request latency.
//!
//! A task such as writing a snapshot sleeps between steps while it is ahead of schedule, and runs
//! at full speed when it is behind. A low thread priority would not do: such a thread takes every
//! idle moment, keeps the CPU while the kernel zeroes its pages, and starves under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The default ratio of sleep time to work time.
const SLEEP_RATIO: u32 = 15;
/// The longest sleep. Measured work time may include waiting for other threads.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// The minimum work time charged per megabyte, for the load on the disk and the hypervisor that
/// this thread does not see.
const MEGABYTE_COST: Duration = Duration::from_millis(4);

/// The lead over the schedule, as a fraction of the work due, at which sleeps reach full length.
/// They shrink linearly below it, which avoids a burst at each step of the schedule.
const FULL_THROTTLE_LEAD: f64 = 0.1;

/// The fixed-point scale of progress.
const PARTS: u128 = 1_000_000;

/// A task's shared schedule: the fraction due by now, which its owner raises, and the fraction
/// done.
#[derive(Clone, Debug, Default)]
pub struct Schedule(Arc<Parts>);

#[derive(Debug, Default)]
struct Parts {
    due: AtomicU64,
    done: AtomicU64,
}

impl Schedule {
    /// Sets the fraction of the work that is due by now to `part / whole`.
    pub fn set(&self, part: usize, whole: usize) {
        self.0.due.store(parts(part as u64, whole as u64), Ordering::Relaxed);
    }

    /// Makes no work due, so that the task is fully throttled.
    pub fn set_nothing_due(&self) {
        self.0.due.store(0, Ordering::Relaxed);
    }

    /// Makes all work due, so that the task runs at full speed.
    pub fn set_all_due(&self) {
        self.0.due.store(u64::MAX, Ordering::Relaxed);
    }

    /// Returns the fraction done, scaled to `whole`. It exceeds `whole` if the work was
    /// underestimated.
    #[must_use]
    pub fn progress_of(&self, whole: usize) -> usize {
        let done = self.0.done.load(Ordering::Relaxed);
        usize::try_from(whole as u128 * u128::from(done) / PARTS).unwrap_or(usize::MAX)
    }
}

/// The throttle of one background task.
#[derive(Debug)]
pub struct Throttle {
    due: Schedule,
    done_bytes: u64,
    all_bytes: u64,
    sleep_ratio: u32,
    /// When the last sleep ended.
    since: Instant,
}

impl Throttle {
    /// Starts a task of `all_bytes` bytes.
    #[must_use]
    pub fn new(due: Schedule, all_bytes: u64) -> Self {
        let sleep_ratio = SLEEP_RATIO;
        due.0.done.store(0, Ordering::Relaxed);
        Self { due, done_bytes: 0, all_bytes, sleep_ratio, since: Instant::now() }
    }

    /// Sets the ratio of sleep time to work time.
    #[must_use]
    pub fn with_sleep_ratio(mut self, times: u32) -> Self {
        self.sleep_ratio = times;
        self
    }

    /// Records progress, and throttles by sleeping if the task is ahead of schedule.
    pub fn pause_after(&mut self, bytes: usize) {
        let share = self.advance(bytes);
        if share > 0.0 {
            let worked = self.since.elapsed().max(MEGABYTE_COST.mul_f64(bytes as f64 / 1e6));
            let sleep = (worked * self.sleep_ratio).min(SLEEP_MAX);
            // A thread that needs the result can unpark this one.
            std::thread::park_timeout(sleep.mul_f64(share));
        }
        self.since = Instant::now();
    }

    /// As [`Throttle::pause_after`], for a task that must only leave time on the disk. `busy` is
    /// the disk time of the last step. The rest of that step counts as sleep.
    pub fn pause_after_io(&mut self, bytes: usize, busy: Duration) {
        let sleep = (busy * (self.sleep_ratio + 1)).saturating_sub(self.since.elapsed());
        std::thread::park_timeout(sleep.min(SLEEP_MAX).mul_f64(self.advance(bytes)));
        self.since = Instant::now();
    }

    /// Records progress, and returns the fraction of a full sleep that the schedule allows.
    fn advance(&mut self, bytes: usize) -> f64 {
        self.done_bytes += bytes as u64;
        let done = parts(self.done_bytes, self.all_bytes);
        self.due.0.done.store(done, Ordering::Relaxed);
        let due = self.due.0.due.load(Ordering::Relaxed);
        match done.checked_sub(due) {
            Some(lead) if due > 0 => (lead as f64 / (due as f64 * FULL_THROTTLE_LEAD)).min(1.0),
            Some(_) => 1.0,
            None => 0.0,
        }
    }
}

fn parts(part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(part) * PARTS / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_throttled_only_while_ahead_of_schedule() {
        let due = Schedule::default();
        let mut throttle = Throttle::new(due.clone(), 1_000);
        assert_eq!(throttle.advance(1), 1.0, "nothing is due");
        due.set(50, 100);
        assert_eq!(throttle.advance(399), 0.0, "less than half is done");
        assert_eq!(throttle.advance(100), 0.0, "none too early");
        assert_eq!(due.progress_of(2_000), 1_000);
        assert_eq!(throttle.advance(25), 0.5, "there is some time");
        assert_eq!(throttle.advance(75), 1.0);
        due.set(1, 1);
        assert_eq!(throttle.advance(100), 0.0);
        assert_eq!(throttle.advance(1_000), 1.0, "there was more to do than was thought");
        assert_eq!(due.progress_of(2_000), 3_400);
        due.set_all_due();
        assert_eq!(throttle.advance(1_000), 0.0, "all work is due");
    }
}
