//! Work that takes long, and what keeps it from costing others their answers.
//!
//! It has to be done by a certain time, and nobody wants it before. So it rests most of the time,
//! and no more than that time allows. A thread of a low priority would not do: it takes the CPU in
//! every gap there is, keeps it while the system clears pages for it, and where there is no gap it
//! comes too late.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// For so many times as long as its work took, or counts for, work with a pace rests.
const SLEEP_RATIO: u32 = 15;
/// But never longer, for it may have waited for others while it wanted to work.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// A megabyte counts as this much work, however soon it was done: the disk, and the host of a
/// virtual machine, have had more to do with it. Three nodes that read their snapshots back at 45
/// MB/s each left clients half of the rate that there was before.
const MEGABYTE_COST: Duration = Duration::from_millis(4);

/// Who is ahead by so much of what is due rests for as long as he may, who is ahead by half of it
/// half as long. So work that is short of time is spread over all of it; resting or not, it would
/// come in bursts, one for each step of what is due.
const FULL_THROTTLE_LEAD: f64 = 0.1;

/// What is due and what is done is counted in so many parts of the whole.
const PARTS: u128 = 1_000_000;

/// How much of some work is to be done by now, and how much of it is. Whoever needs the work says
/// so, and says it again as the need grows.
#[derive(Clone, Debug, Default)]
pub struct Due(Arc<Parts>);

#[derive(Debug, Default)]
struct Parts {
    due: AtomicU64,
    done: AtomicU64,
}

impl Due {
    /// Says that this part of the whole is to be done by now.
    pub fn set(&self, part: usize, whole: usize) {
        self.0.due.store(parts(part as u64, whole as u64), Ordering::Relaxed);
    }

    /// Says that it has time.
    pub fn set_none(&self) {
        self.0.due.store(0, Ordering::Relaxed);
    }

    /// Says that somebody waits for it.
    pub fn set_all(&self) {
        self.0.due.store(u64::MAX, Ordering::Relaxed);
    }

    /// Returns so much of `whole` as is done of the work, and more than all of it if there was more
    /// to do than was thought.
    #[must_use]
    pub fn done_of(&self, whole: usize) -> usize {
        let done = self.0.done.load(Ordering::Relaxed);
        usize::try_from(whole as u128 * u128::from(done) / PARTS).unwrap_or(usize::MAX)
    }
}

/// How far some work is, and how far it is to be.
#[derive(Debug)]
pub struct Pace {
    due: Due,
    done_bytes: u64,
    all_bytes: u64,
    sleep_ratio: u32,
    /// When the last rest was over.
    since: Instant,
}

impl Pace {
    /// Begins work on so many bytes.
    #[must_use]
    pub fn new(due: Due, all_bytes: u64) -> Self {
        let sleep_ratio = SLEEP_RATIO;
        due.0.done.store(0, Ordering::Relaxed);
        Self { due, done_bytes: 0, all_bytes, sleep_ratio, since: Instant::now() }
    }

    /// Rests for so many times as long as its work counts for.
    #[must_use]
    pub fn with_rests(mut self, times: u32) -> Self {
        self.sleep_ratio = times;
        self
    }

    /// Takes note of so many bytes, and lets others have the CPU and the disk for some times as
    /// long as they took, or count for, if there is time for that.
    pub fn rest_after(&mut self, bytes: usize) {
        let share = self.advance(bytes);
        if share > 0.0 {
            let worked = self.since.elapsed().max(MEGABYTE_COST.mul_f64(bytes as f64 / 1e6));
            let sleep = (worked * self.sleep_ratio).min(SLEEP_MAX);
            // Whoever ends the rest before its time is in a hurry.
            std::thread::park_timeout(sleep.mul_f64(share));
        }
        self.since = Instant::now();
    }

    /// Takes note of so many bytes, and returns how much of the longest rest there is time for.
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
        let due = Due::default();
        let mut pace = Pace::new(due.clone(), 1_000);
        assert_eq!(pace.advance(1), 1.0, "nothing is due");
        due.set(50, 100);
        assert_eq!(pace.advance(399), 0.0, "less than half is done");
        assert_eq!(pace.advance(100), 0.0, "none too early");
        assert_eq!(due.done_of(2_000), 1_000);
        assert_eq!(pace.advance(25), 0.5, "there is some time");
        assert_eq!(pace.advance(75), 1.0);
        due.set(1, 1);
        assert_eq!(pace.advance(100), 0.0);
        assert_eq!(pace.advance(1_000), 1.0, "there was more to do than was thought");
        assert_eq!(due.done_of(2_000), 3_400);
        due.set_all();
        assert_eq!(pace.advance(1_000), 0.0, "all work is due");
    }
}
