//! Latencies: how fast a node's disk, CPU and network are, as the node measures and reports them.
//!
//! The figures must not depend on the node's role or load, or every leader would look slow. So each
//! second counts with its fastest sync and round trip, which excludes queueing, and the wait for a
//! CPU is measured by a thread that does no other work. A figure is the median of the last seconds,
//! so that one unusual second neither creates a fault nor hides one.
//!
//! In a nearly idle cluster a second has only one sync, which may have waited for other programs.
//! The medians of equal disks then differ by chance, so a node also keeps a series of single syncs.

use std::collections::{BTreeMap, VecDeque};

use raftkv_storage::types::NodeId;

/// A median covers this many seconds. Seconds without a sample do not count.
const MEDIAN_SECONDS: usize = 5;
/// The number of CPU samples that are kept.
const CPU_SAMPLES: usize = 4;
/// The number of traffic samples that are kept. They reach back to before a change that a median
/// has just begun to show.
const TRAFFIC_SAMPLES: usize = 2 * MEDIAN_SECONDS;
/// When a node judges its own disk, a larger batch counts with its time for this many bytes.
const BATCH_BYTES: u64 = 256 << 10;
/// A series of syncs is complete with this many, or once they have taken this long in total.
const SERIES_SYNCS: usize = 16;
const SERIES_US: u64 = 2_000_000;
/// A measurement describes the present for this long.
const FRESH_MS: u64 = 2_500;

/// One measurement by the process around a replica. All times are in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    /// The time for writing and syncing one batch of the log, and its size.
    Sync { us: u64, bytes: u64 },
    /// A poll that a peer has answered.
    RoundTrip {
        peer: NodeId,
        total_us: u64,
        /// That time, without the delay with which a busy event loop has sent the poll and read the
        /// answer.
        waited_us: u64,
    },
    /// About one second of the process.
    Cpu {
        /// The share of the time in which it could not run, times the length of those pauses.
        stall_us: u64,
        /// The CPU time that it has used, and the most that it may use, in thousandths of a core.
        /// They are equal if it has paused because its bursts have used up its quota.
        used_millicores: u64,
        allowed_millicores: u64,
    },
    /// The bytes per second that the node sends to its peers and clients.
    Traffic(u64),
}

/// A node's recent latencies, in microseconds. `None` means that it has not measured one yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    pub sync_us: Option<u64>,
    /// The delay that waiting for a CPU adds to a write.
    pub stall_us: Option<u64>,
    /// The round trip to each peer that it reaches.
    pub round_trips_us: BTreeMap<NodeId, u64>,
    /// The most CPU time that it may use, in thousandths of a core.
    pub allowed_millicores: u64,
    /// For a few seconds after it has ceased to lead: how many leaders in a row have handed over
    /// because they were slow, up to and including this node. Otherwise zero.
    pub slow_leaders: u32,
}

/// The smallest sample of each of the last [`MEDIAN_SECONDS`].
#[derive(Debug, Default)]
struct Minima {
    /// For each second: the monotonic time of its last sample, and its smallest sample.
    seconds: VecDeque<(u64, u64)>,
}

impl Minima {
    fn add(&mut self, sample: u64, now_ms: u64) {
        match self.seconds.back_mut() {
            Some((at_ms, minimum)) if *at_ms / 1_000 == now_ms / 1_000 => {
                (*at_ms, *minimum) = (now_ms, sample.min(*minimum));
            }
            _ => push_bounded(&mut self.seconds, (now_ms, sample), MEDIAN_SECONDS),
        }
    }

    fn median(&self) -> Option<u64> {
        let mut minima: Vec<u64> = self.seconds.iter().map(|(_, minimum)| *minimum).collect();
        minima.sort_unstable();
        minima.get(minima.len().saturating_sub(1) / 2).copied()
    }

    /// Returns whether the newest second is recent, and confirms the median.
    fn is_fresh(&self, now_ms: u64) -> bool {
        let newest = self.seconds.back().zip(self.median());
        newest.is_some_and(|((at_ms, us), median)| now_ms <= at_ms + FRESH_MS && *us >= median / 2)
    }
}

/// The recent times of syncs, or of round trips to one peer.
#[derive(Debug, Default)]
struct Timings {
    total: Minima,
    /// The same times, without the part that this node's own load explains.
    without_load: Minima,
}

impl Timings {
    fn add(&mut self, total_us: u64, without_load_us: u64, now_ms: u64) {
        self.total.add(total_us, now_ms);
        self.without_load.add(without_load_us, now_ms);
    }
}

#[derive(Clone, Copy, Debug)]
struct CpuSample {
    stall_us: u64,
    is_exhausted: bool,
}

/// This node's recent samples.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    syncs: Timings,
    /// The times of the last syncs, without the extra time for a large batch. The newest is last.
    last_syncs_us: VecDeque<u64>,
    round_trips: BTreeMap<NodeId, Timings>,
    cpu: VecDeque<CpuSample>,
    pub(crate) allowed_millicores: u64,
    sent_bytes_per_s: VecDeque<u64>,
}

impl Meter {
    pub(crate) fn add(&mut self, sample: Sample, now_ms: u64) {
        match sample {
            Sample::Sync { us, bytes } => {
                let without_load_us = us.saturating_mul(BATCH_BYTES) / bytes.max(BATCH_BYTES);
                self.syncs.add(us, without_load_us, now_ms);
                push_bounded(&mut self.last_syncs_us, without_load_us, SERIES_SYNCS);
            }
            Sample::RoundTrip { peer, total_us, waited_us } => {
                self.round_trips.entry(peer).or_default().add(total_us, waited_us, now_ms);
            }
            Sample::Cpu { stall_us, used_millicores, allowed_millicores } => {
                let is_exhausted = used_millicores >= allowed_millicores / 4 * 3;
                push_bounded(&mut self.cpu, CpuSample { stall_us, is_exhausted }, CPU_SAMPLES);
                self.allowed_millicores = allowed_millicores;
            }
            Sample::Traffic(bytes_per_s) => {
                push_bounded(&mut self.sent_bytes_per_s, bytes_per_s, TRAFFIC_SAMPLES)
            }
        }
    }

    /// Forgets the round trips to the peers that are not reachable.
    pub(crate) fn retain_peers(&mut self, is_reachable: impl Fn(NodeId) -> bool) {
        self.round_trips.retain(|id, _| is_reachable(*id));
    }

    /// Returns the latencies for other nodes. They include the effects of this node's own load, so
    /// a peer cannot take this node for faster than it is.
    pub(crate) fn report(&self) -> Latencies {
        self.latencies(|timings| &timings.total)
    }

    /// Returns the latencies by which this node judges itself. Its round trips exclude the delays
    /// of a busy event loop, and its syncs exclude the extra time for a large batch. So its own
    /// load cannot make its network or its disk look slow.
    pub(crate) fn without_load(&self) -> Latencies {
        self.latencies(|timings| &timings.without_load)
    }

    fn latencies(&self, select: impl Fn(&Timings) -> &Minima) -> Latencies {
        let round_trips = self.round_trips.iter();
        let round_trips_us = round_trips.filter_map(|(id, it)| Some((*id, select(it).median()?)));
        Latencies {
            sync_us: select(&self.syncs).median(),
            stall_us: self.stall_us(),
            round_trips_us: round_trips_us.collect(),
            allowed_millicores: self.allowed_millicores,
            slow_leaders: 0,
        }
    }

    /// Returns the second highest recent stall, so that a single pause does not count.
    fn stall_us(&self) -> Option<u64> {
        let mut stalls: Vec<u64> = self.cpu.iter().map(|sample| sample.stall_us).collect();
        stalls.sort_unstable();
        stalls.get(stalls.len().saturating_sub(2)).copied()
    }

    /// Returns whether the process has recently used most of the CPU time that it may use.
    pub(crate) fn is_cpu_exhausted(&self) -> bool {
        self.cpu.iter().any(|sample| sample.is_exhausted)
    }

    /// Returns whether the newest CPU sample confirms [`Latencies::stall_us`].
    pub(crate) fn is_stall_fresh(&self) -> bool {
        let newest = self.cpu.back().zip(self.stall_us());
        newest.is_some_and(|(sample, stall_us)| sample.stall_us >= stall_us / 2)
    }

    /// Returns whether a recent sync confirms [`Latencies::sync_us`]. An idle node does not sync.
    pub(crate) fn is_sync_fresh(&self, now_ms: u64) -> bool {
        self.syncs.without_load.is_fresh(now_ms)
    }

    /// Returns the fastest sync of the latest complete series, if there is one.
    pub(crate) fn fastest_of_last_syncs_us(&self) -> Option<u64> {
        let (mut fastest_us, mut total_us) = (u64::MAX, 0_u64);
        for (count, us) in (1..).zip(self.last_syncs_us.iter().rev()) {
            (fastest_us, total_us) = (fastest_us.min(*us), total_us.saturating_add(*us));
            if count == SERIES_SYNCS || total_us >= SERIES_US {
                return Some(fastest_us);
            }
        }
        None
    }

    /// Returns whether a recent poll confirms the longest of [`Latencies::round_trips_us`].
    pub(crate) fn is_round_trip_fresh(&self, now_ms: u64) -> bool {
        let peers = self.round_trips.values().map(|timings| &timings.without_load);
        peers.max_by_key(|minima| minima.median()).is_some_and(|minima| minima.is_fresh(now_ms))
    }

    /// Returns the newest sample of the traffic.
    pub(crate) fn sent_bytes_per_s(&self) -> u64 {
        self.sent_bytes_per_s.back().copied().unwrap_or(0)
    }

    /// Returns the traffic that this node has sustained throughout the last seconds.
    pub(crate) fn sustained_bytes_per_s(&self) -> u64 {
        self.sent_bytes_per_s.iter().copied().min().unwrap_or(0)
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, len_max: usize) {
    if queue.len() == len_max {
        queue.pop_front();
    }
    queue.push_back(item);
}
