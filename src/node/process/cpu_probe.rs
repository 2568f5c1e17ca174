//! CPU probe: a thread that sleeps, and measures how late it wakes up.
//!
//! It is late when the process is throttled by a CPU quota, suspended, or short of a CPU because of
//! other load on the machine. Unlike the event loop, it never waits for this node's requests.
//!
//! It sleeps for long while it is punctual. After a late wake-up it takes short sleeps for a while,
//! which shows nearly every pause.
//!
//! The kernel enforces a quota for each period of about 100 ms, so bursts can use it up although
//! the average over a second is low. If the kernel's throttling explains the pauses, a sample
//! therefore reports the whole quota as used.

use std::convert::Infallible;
use std::num::NonZeroUsize;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use raftkv_replica::Sample;
use raftkv_storage::platform;
use raftkv_support::vital::in_scope;

/// The time that a sample covers, at least.
const SAMPLE_TIME: Duration = Duration::from_secs(1);
/// This is no multiple of the usual periods of a CPU quota, so the wake-ups fall into every part
/// of such a period.
const LONG_SLEEP: Duration = Duration::from_millis(257);
const SHORT_SLEEP: Duration = Duration::from_millis(10);
/// A wake-up that is this late starts the short sleeps.
const LATE: Duration = Duration::from_millis(3);
/// The short sleeps continue after a sample with at least this stall.
const STALL_US_MIN: u64 = 500;
/// The CPU quota can change while the node runs. It is read again after this many samples while the
/// process stalls, and after the second number otherwise.
const QUOTA_SAMPLES: [u64; 2] = [10, 60];

/// The event loop's end of the probe. The thread ends when this is dropped.
#[derive(Debug)]
pub(crate) struct CpuProbe {
    samples: Receiver<Sample>,
    _stop: Sender<Infallible>,
}

impl CpuProbe {
    pub(crate) fn start() -> std::io::Result<Self> {
        let ((sender, samples), (stop, stopped)) = (sync_channel(1), channel());
        let thread = std::thread::Builder::new().name("cpu-probe".into());
        thread.spawn(in_scope(move || run(&sender, &stopped)))?;
        Ok(Self { samples, _stop: stop })
    }

    /// Takes the next [`Sample::Cpu`], of which there is one about every second.
    pub(crate) fn take(&self) -> Option<Sample> {
        self.samples.try_recv().ok()
    }
}

fn run(samples: &SyncSender<Sample>, stopped: &Receiver<Infallible>) {
    let (mut sleep, mut allowed_millicores, mut stall_us) = (SHORT_SLEEP, 0, 0);
    let mut throttled_before = platform::process().throttled_time();
    for number in 0.. {
        if number % QUOTA_SAMPLES[usize::from(stall_us < STALL_US_MIN)] == 0 {
            allowed_millicores = read_allowed_millicores();
        }
        let (started, used_before, mut pauses) = (Instant::now(), cpu_time(), Pauses::default());
        let mut now = started;
        while now - started < SAMPLE_TIME {
            let due = now + sleep;
            if stopped.recv_timeout(sleep) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            now = Instant::now();
            pauses.add(now - due);
            if now - due >= LATE {
                sleep = SHORT_SLEEP;
            }
        }
        stall_us = pauses.stall_us(now - started);
        let used = cpu_time().saturating_sub(used_before);
        let mut used_millicores = (used.div_duration_f64(now - started) * 1e3) as u64;
        if stall_us >= STALL_US_MIN {
            let total = platform::process().throttled_time();
            let throttled = total.zip(throttled_before).map(|(total, it)| total.saturating_sub(it));
            throttled_before = total;
            if throttled.is_some_and(|it| pauses.are_explained_by(it)) {
                used_millicores = used_millicores.max(allowed_millicores);
            }
        }
        // An event loop that has not taken the last sample yet misses this one.
        let _ = samples.try_send(Sample::Cpu { stall_us, used_millicores, allowed_millicores });
        sleep = if stall_us >= STALL_US_MIN { SHORT_SLEEP } else { LONG_SLEEP };
    }
}

#[derive(Default)]
struct Pauses {
    /// The sum of their squared lengths, in square seconds.
    squares: f64,
    /// The total length of those that are at least [`LATE`].
    late: Duration,
}

impl Pauses {
    fn add(&mut self, pause: Duration) {
        self.squares += pause.as_secs_f64().powi(2);
        if pause >= LATE {
            self.late += pause;
        }
    }

    /// Returns whether this much throttling accounts for at least half of the pauses.
    fn are_explained_by(&self, throttled: Duration) -> bool {
        !throttled.is_zero() && throttled >= self.late / 2
    }

    /// Returns the delay that the pauses within `elapsed` add to a write. A message that arrives
    /// during a pause waits for half of it on average, and a write passes the leader twice.
    fn stall_us(&self, elapsed: Duration) -> u64 {
        (self.squares / elapsed.as_secs_f64() * 1e6) as u64
    }
}

fn cpu_time() -> Duration {
    platform::process().cpu_time().map_or(Duration::ZERO, |time| time.user + time.system)
}

fn read_allowed_millicores() -> u64 {
    // The number of cores is rounded down if it comes from a quota, so it does not limit the quota.
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    platform::process().container_millicores().unwrap_or(cores as u64 * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pauses_weigh_more_than_short_ones_of_the_same_total() {
        let stall_us = |count, length_ms| {
            let mut pauses = Pauses::default();
            (0..count).for_each(|_| pauses.add(Duration::from_millis(length_ms)));
            pauses.stall_us(SAMPLE_TIME).next_multiple_of(10)
        };
        assert_eq!([stall_us(10, 80), stall_us(800, 1)], [64_000, 800]);
    }

    #[test]
    fn quota_counts_as_used_up_only_if_throttling_explains_the_pauses() {
        let mut pauses = Pauses::default();
        assert!(!pauses.are_explained_by(Duration::ZERO));
        (0..4).for_each(|_| pauses.add(Duration::from_millis(90)));
        assert!(pauses.are_explained_by(Duration::from_millis(300)));
        assert!(!pauses.are_explained_by(Duration::from_millis(20)));
    }
}
