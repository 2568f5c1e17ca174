//! The schedule of ticks and housekeeping.
//!
//! A node is *steady* once it and its peers have been healthy for a while. It then runs its
//! periodic checks (*housekeeping*) a few times a second instead of at every tick, and polls its
//! peers less often. Without requests, it also sleeps through idle ticks, and counts them later.

use core::time::Duration;

use super::time::Time;
use crate::state_machine::Replica;

/// The unit of Raft's timeouts.
pub const TICK: Duration = Duration::from_millis(10);
/// How long a node must be healthy to become steady: long enough for its peers to poll it.
const SETTLING_TIME: Duration = Duration::from_millis(500);
/// The interval of a steady node's housekeeping, and its longest sleep.
const HOUSEKEEPING_TICKS: u32 = 20;
/// After work, the loop wakes for each of this many ticks, because follow-up work may need one.
const BUSY_TICKS: u32 = 3;
/// A steady node is quiet after this long without work.
const QUIET_TICKS: u32 = 30;
/// If the loop runs this long after its planned tick, the process was probably paused.
const PAUSE_MIN: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct Ticker<T> {
    next: T,
    /// The length of the planned sleep, in ticks.
    planned: u32,
    /// The ticks since the last work.
    idle_ticks: u32,
    housekeeping_at: T,
    unsettled_at: T,
    is_steady: bool,
}

impl<T: Time> Ticker<T> {
    pub fn new(now: T) -> Self {
        let (next, housekeeping_at, unsettled_at) = (now, now, now);
        Self {
            next,
            planned: 1,
            idle_ticks: BUSY_TICKS,
            housekeeping_at,
            unsettled_at,
            is_steady: false,
        }
    }

    pub fn is_steady(&self) -> bool {
        self.is_steady
    }

    pub fn unsettle(&mut self, now: T) {
        (self.unsettled_at, self.is_steady) = (now, false);
    }

    pub fn note_work(&mut self) {
        self.idle_ticks = 0;
    }

    pub fn is_busy(&self) -> bool {
        !self.is_steady || self.idle_ticks < BUSY_TICKS
    }

    pub fn is_quiet(&self) -> bool {
        self.is_steady && self.idle_ticks >= QUIET_TICKS
    }

    /// Sets the replica's heartbeat rate and plans the next sleep, after an iteration.
    pub fn end_iteration(&mut self, replica: &mut Replica, now: T) {
        if !replica.is_calm() {
            self.unsettle(now);
        }
        if replica.needs_ticks() {
            self.note_work();
        }
        replica.set_quiet(self.is_quiet());
        self.plan(|| replica.raft().idle_ticks());
    }

    fn plan(&mut self, idle_ticks: impl FnOnce() -> u32) {
        self.planned = if self.is_busy() { 1 } else { idle_ticks().clamp(1, HOUSEKEEPING_TICKS) };
    }

    pub fn wake_at(&self) -> T {
        if self.planned == 1 { self.next } else { self.next + TICK * (self.planned - 1) }
    }

    /// Returns for how long the process was paused, if it was. Call it before
    /// [`Ticker::take_ticks`].
    ///
    /// Only the planned tick is evidence of a pause. The loop's other deadlines may lie far in the
    /// past when they are set, as a way of saying that work is due at once.
    pub fn pause(&self, now: T) -> Option<Duration> {
        let wake_at = self.wake_at();
        (now > wake_at + PAUSE_MIN).then(|| now - wake_at)
    }

    /// Takes the elapsed ticks, but no more than were planned. A paused process has missed messages
    /// as well as ticks, and replaying the ticks would start an election at once.
    pub fn take_ticks(&mut self, now: T) -> u32 {
        let mut ticks = 0;
        while self.next <= now && ticks < self.planned {
            (self.next, ticks) = (self.next + TICK, ticks + 1);
        }
        if self.next <= now {
            let phase_ns = (now - self.next).subsec_nanos() % TICK.subsec_nanos();
            self.next = now + (TICK - Duration::new(0, phase_ns));
        }
        // If work has ended the sleep, the slept ticks preceded that work and are not idle time.
        self.idle_ticks =
            self.idle_ticks.saturating_add(if self.idle_ticks == 0 { ticks.min(1) } else { ticks });
        ticks
    }

    /// Returns whether the ticks that were just taken include housekeeping.
    pub fn take_housekeeping(&mut self, now: T) -> bool {
        let is_due = !self.is_steady || self.next >= self.housekeeping_at;
        if is_due {
            self.housekeeping_at = self.next + TICK * HOUSEKEEPING_TICKS;
            self.is_steady = now - self.unsettled_at >= SETTLING_TIME;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steady() -> (Ticker<Duration>, Duration) {
        let start = Duration::ZERO;
        let (mut ticker, now) = (Ticker::new(start), start + SETTLING_TIME);
        assert_eq!(ticker.take_ticks(now), 1);
        assert!(ticker.take_housekeeping(now) && ticker.is_steady());
        ticker.plan(|| 5);
        (ticker, now)
    }

    #[test]
    fn counts_the_ticks_of_a_sleep_but_not_those_of_a_pause() {
        let (mut ticker, now) = steady();
        assert_eq!(ticker.wake_at(), now + TICK * 5);
        assert_eq!(ticker.take_ticks(now + TICK * 7 / 2), 3);
        assert!(!ticker.take_housekeeping(now + TICK * 7 / 2));
        let resumed = now + TICK * 1_000;
        assert_eq!([0, 0, 1].map(|later| ticker.take_ticks(resumed + TICK * later)), [5, 0, 1]);
        assert!(ticker.take_housekeeping(resumed));
    }

    #[test]
    fn only_the_time_after_the_planned_tick_is_a_pause() {
        let (mut ticker, now) = steady();
        assert_eq!(ticker.pause(now), None);
        assert_eq!(ticker.pause(ticker.wake_at() + PAUSE_MIN), None);
        let resumed = ticker.wake_at() + TICK * 100;
        assert_eq!(ticker.pause(resumed), Some(TICK * 100));
        ticker.take_ticks(resumed);
        assert_eq!(ticker.pause(resumed), None);
    }

    #[test]
    fn work_or_a_fault_ends_the_sleep() {
        for is_fault in [false, true] {
            let (mut ticker, now) = steady();
            if is_fault {
                ticker.unsettle(now)
            } else {
                ticker.note_work()
            }
            ticker.plan(|| 5);
            assert_eq!(ticker.wake_at(), now + TICK);
            assert_eq!(ticker.take_housekeeping(now), is_fault);
        }
    }
}
