//! Measures the wait for a reply, without the delay that a busy event loop adds to it.
//!
//! When the runtime of a thread sleeps, it has sent every request, and no reply is waiting to be
//! read. So a reply was really outstanding from the start of the first sleep after its request
//! until the end of the last sleep, however much other work the runtime has done between the two.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A runtime that is parked for less than this has only collected events that were already waiting.
const SLEEP_MIN: Duration = Duration::from_micros(50);

thread_local! {
    static PARKED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
    static LAST_SLEEP_END: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Receives the start of the next sleep. All waits that have begun since the last share it.
    static NEXT_SLEEP_START: Cell<Option<Arc<OnceLock<Instant>>>> = const { Cell::new(None) };
}

/// A wait on a [`runtime`](super::vital::runtime). It holds the start of its first sleep.
#[derive(Debug)]
pub struct Wait(Arc<OnceLock<Instant>>);

impl Wait {
    #[must_use]
    pub fn begin() -> Self {
        let start = NEXT_SLEEP_START.take().unwrap_or_default();
        NEXT_SLEEP_START.set(Some(Arc::clone(&start)));
        Self(start)
    }

    /// Returns the time from the first to the last sleep, or zero if the runtime has never slept.
    #[must_use]
    pub fn end(self) -> Duration {
        self.0.get().zip(LAST_SLEEP_END.get()).map_or(Duration::ZERO, |(start, end)| end - *start)
    }
}

pub(super) fn on_park() {
    PARKED_AT.set(Some(Instant::now()));
}

pub(super) fn on_unpark() {
    if let Some(start) = PARKED_AT.take() {
        note_parked(start, Instant::now());
    }
}

fn note_parked(start: Instant, end: Instant) {
    if end - start >= SLEEP_MIN {
        LAST_SLEEP_END.set(Some(end));
        if let Some(next_start) = NEXT_SLEEP_START.take() {
            next_start.get_or_init(|| start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_includes_the_work_between_sleeps_but_not_the_work_before_or_after() {
        let origin = Instant::now();
        let at = |us| origin + Duration::from_micros(us);
        let park = |from_us, to_us| note_parked(at(from_us), at(to_us));
        park(0, 1_000);
        let (first, never_sleeps) = (Wait::begin(), Wait::begin());
        park(2_000, 2_010);
        assert_eq!(never_sleeps.end(), Duration::ZERO);
        park(5_000, 6_000);
        let second = Wait::begin();
        park(44_000, 45_000);
        park(90_000, 90_010);
        assert_eq!([first.end(), second.end()], [40, 1].map(Duration::from_millis));
    }

    #[test]
    fn runtime_reports_its_sleeps() {
        let waited = super::super::vital::runtime(1).unwrap().block_on(async {
            let wait = Wait::begin();
            tokio::time::sleep(Duration::from_millis(200)).await;
            wait.end()
        });
        assert!(waited > Duration::ZERO);
    }
}
