//! Noise probe: times small periodic syncs on the same disk, and samples CPU steal time. It
//! identifies stalls that affect every process on the machine.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How often he syncs, unless he still waits.
const EVERY: Duration = Duration::from_millis(5);
/// What he writes each time, over what stands there: a sync then concerns nothing else.
const BYTES: [u8; 512] = [1; 512];
/// How often he looks at the CPU, of which the system counts hundredths of a second.
const LOOK: Duration = Duration::from_millis(250);
/// The host takes the CPU away if it keeps so much of the time.
const TAKEN: f64 = 0.1;
/// A sync that takes longer shows that the disk stands still. Up to 17 ms were seen to come from a
/// host that stops a virtual machine until the next tenth of a second when it has used up its share
/// of the CPU.
const STANDSTILL: Duration = Duration::from_millis(20);

/// From when until when something went on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

impl Span {
    /// Returns whether there was a moment that belongs to both.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        other.until >= self.from && other.from <= self.until
    }

    pub(crate) fn length(&self) -> Duration {
        self.until - self.from
    }
}

/// A thread that syncs.
pub(crate) struct NoiseProbe {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<io::Result<Seen>>,
}

/// What he has seen.
#[derive(Default)]
pub(crate) struct Seen {
    /// The syncs.
    pub(crate) syncs: Vec<Span>,
    /// When the host took the CPU away.
    pub(crate) taken: Vec<Span>,
}

impl Seen {
    /// Returns when the disk stood still or the CPU was gone.
    pub(crate) fn standstills(&self) -> impl Iterator<Item = &Span> {
        let long = self.syncs.iter().filter(|sync| sync.length() > STANDSTILL);
        long.chain(&self.taken)
    }
}

impl NoiseProbe {
    /// Begins to sync a file where the data directories of the nodes are, too.
    pub(crate) fn start() -> io::Result<Self> {
        let file = tempfile::tempfile()?;
        file.write_all_at(&BYTES, 0)?;
        file.sync_all()?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut seen = Seen::default();
            let (mut looked, mut before) = (Instant::now(), Cpu::now()?);
            while !stopped.load(Ordering::Acquire) {
                let from = Instant::now();
                file.write_all_at(&BYTES, 0)?;
                file.sync_data()?;
                seen.syncs.push(Span { from, until: Instant::now() });
                if looked.elapsed() >= LOOK {
                    let now = Cpu::now()?;
                    if now.taken - before.taken > (now.all - before.all) * TAKEN {
                        seen.taken.push(Span { from: looked, until: Instant::now() });
                    }
                    (looked, before) = (Instant::now(), now);
                }
                std::thread::sleep(EVERY.saturating_sub(from.elapsed()));
            }
            Ok(seen)
        });
        Ok(Self { stop, thread })
    }

    pub(crate) fn stop(self) -> io::Result<Seen> {
        self.stop.store(true, Ordering::Release);
        self.thread.join().unwrap()
    }
}

/// Where the time of all CPUs has gone since the start of the system.
struct Cpu {
    all: f64,
    /// What the host has kept.
    taken: f64,
}

impl Cpu {
    fn now() -> io::Result<Self> {
        let stat = fs::read_to_string("/proc/stat")?;
        // The first line has the sums: user, nice, system, idle, iowait, irq, softirq, steal.
        let times = stat.lines().next().unwrap_or_default().split_whitespace().skip(1).take(8);
        let times: Vec<f64> = times.filter_map(|time| time.parse().ok()).collect();
        Ok(Self { all: times.iter().sum(), taken: times.get(7).copied().unwrap_or(0.0) })
    }
}
