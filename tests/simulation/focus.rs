//! Focused runs: plans aimed at situations that random plans reach only once in thousands of seeds.
//!
//! They change the workload, the timing and the choice of faults. The checks are the usual ones.

use std::path::PathBuf;

use raftkv_raft::Options;
use raftkv_test_support::random::Random;

use crate::applications::Applications;
use crate::leases::Leases;
use crate::plan::{Fault, MS, Plan, SECOND, Workload};
use crate::workers::Work;

/// The situation that a run aims at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Focus {
    /// A key is read on several servers while the entry that expires it is not yet committed, and
    /// their clocks disagree on whether it is due.
    Expiry,
    /// Keys are read long after their deadlines, while stalled disks delay the expiry entry.
    OverdueReads,
    /// The newest snapshot is corrupted. The log may reach back to the previous one, may have been
    /// compacted, or, on a slow disk, may end before the snapshot does.
    SnapshotFallback,
    /// Pipelines serve blocked clients on a fork of the keyspace. Meanwhile those clients time out
    /// or disconnect, or the leader is deposed.
    BlockedClients,
    /// Connections have several batches in flight, while leaders change and links break.
    SharedConnections,
    /// Entries exceed the event loop's budget after their first commands have been applied.
    HiddenCosts,
    /// A follower reads through a deposed leader, in a minority of two among five voters.
    MinorityReads,
    /// A cache overflows beside the other workloads, whose keys must stay.
    Eviction,
    /// Workers drain queues while memory is full (`workers/backlog.rs`).
    FullQueue,
    /// A switch of sites is interrupted at every step (`membership/sites.rs`).
    SiteSwitch,
    /// The tables behind forwarding overflow (`small_tables.rs`).
    SmallTables,
    /// Online reshardings pause the group, and are aborted (`resharding.rs`).
    Resharding,
    /// Disks, CPUs and links become slow, and no other fault happens (`slow_nodes.rs`).
    SlowNodes,
    /// Clients use proxies, whose nodes fail and whose links break (`proxy/`).
    Proxies,
}

impl Focus {
    /// Returns the focus of a seed. These seeds belong to no other kind of run. Changing them
    /// invalidates the recorded seeds of planted bugs.
    fn of(seed: u64) -> Option<Self> {
        match seed % 50 {
            _ if seed % 200 == 173 => Some(Self::OverdueReads),
            23 => Some(Self::Expiry),
            44 => Some(Self::SnapshotFallback),
            49 => Some(Self::BlockedClients),
            _ if matches!(seed % 100, 48 | 68 | 88 | 98) => Some(Self::SharedConnections),
            _ if seed % 200 == 128 => Some(Self::HiddenCosts),
            _ if seed % 200 == 138 => Some(Self::MinorityReads),
            _ if matches!(seed % 200, 118 | 178) => Some(Self::Eviction),
            _ if matches!(seed % 200, 102 | 182) => Some(Self::FullQueue),
            _ if seed % 100 == 47 => Some(Self::SiteSwitch),
            _ if matches!(seed % 100, 29 | 54 | 74 | 79) => Some(Self::SmallTables),
            _ if matches!(seed % 100, 83 | 87) => Some(Self::Resharding),
            _ if matches!(seed % 100, 40 | 96) => Some(Self::SlowNodes),
            _ if matches!(seed % 100, 5 | 63 | 69) => Some(Self::Proxies),
            _ => None,
        }
    }

    /// Returns the faults of every such run, and those of which each run has a random subset.
    fn faults(self) -> (&'static [Fault], &'static [Fault]) {
        use Fault as F;
        match self {
            Self::Expiry => (
                &[F::FastClock, F::SlowClock],
                &[F::IsolateLeader, F::LeaderPowerLoss, F::HandOver, F::ClockSkew, F::SlowSyncs],
            ),
            // There are no clock faults, because they turn off the check for overdue reads.
            Self::OverdueReads => (&[], &[F::HandOver, F::Drop]),
            Self::SnapshotFallback => (
                &[F::HungSync, F::SlowSyncs, F::FlipBit],
                &[F::IsolateNode, F::TornPowerLoss, F::PowerLossInSnapshot, F::GarbageSector],
            ),
            Self::SharedConnections => (
                &[F::HandOver, F::IsolateLeader, F::BreakStream],
                &[F::Drop, F::DeafLeader, F::PauseLeader, F::Kill, F::FullDisk, F::ManySnapshots],
            ),
            Self::SmallTables => (
                &[F::HandOver, F::IsolateNode, F::BreakStream],
                &[F::Drop, F::IsolateLeader, F::Clog, F::PauseLeader, F::Kill, F::Reorder],
            ),
            Self::Resharding => (
                &[F::HandOver, F::IsolateLeader],
                &[F::Drop, F::LeaderPowerLoss, F::PauseLeader, F::Kill, F::ManySnapshots],
            ),
            Self::Proxies => (
                &[F::HandOver, F::Kill, F::PauseLeader, F::BreakStream],
                &[F::Drop, F::IsolateLeader, F::CutClients, F::LongPause, F::LeaderPowerLoss],
            ),
            Self::SlowNodes => (&[], &[]),
            Self::HiddenCosts => (&[F::HandOver], &[F::Kill, F::ManySnapshots]),
            Self::FullQueue => (
                &[F::FullMemory, F::HandOver, F::ManySnapshots],
                &[F::IsolateLeader, F::Kill, F::SlowSyncs, F::Drop],
            ),
            Self::Eviction => (
                &[F::HandOver, F::ManySnapshots, F::Kill],
                &[F::IsolateLeader, F::LeaderPowerLoss, F::SlowSyncs, F::Drop],
            ),
            Self::SiteSwitch => (
                &[],
                &[
                    F::Drop,
                    F::Reorder,
                    F::Duplicate,
                    F::Kill,
                    F::HandOver,
                    F::PauseLeader,
                    F::Priorities,
                ],
            ),
            // With a slow clock, check-quorum deposes a leader late.
            Self::MinorityReads => (&[F::Partition, F::LeaderClockStops], &[]),
            Self::BlockedClients => (
                &[F::HandOver],
                &[F::Drop, F::IsolateLeader, F::BreakStream, F::LeaderPowerLoss, F::SlowSyncs],
            ),
        }
    }
}

impl Plan {
    /// Aims the plan at a rare situation, if the seed is that of a focused run.
    pub(crate) fn with_focus(self) -> Self {
        let Some(focus) = Focus::of(self.seed) else { return self };
        let mut random = Random::for_part(self.seed, "focus");
        let (always, sometimes) = focus.faults();
        let mut faults = always.to_vec();
        faults.extend(sometimes.iter().filter(|_| random.one_in(2)));
        faults.sort();
        let plan = Self {
            focus: Some(focus),
            nodes: self.nodes.max(3),
            clients: 4,
            workers: Vec::new(),
            faults,
            fault_gap: 200 * MS..800 * MS,
            fault_length: 500 * MS..2 * SECOND,
            latency: 100..MS,
            chaos: 12 * SECOND,
            ..self
        };
        match focus {
            // Many reads fit into the time that an entry takes to commit.
            Focus::Expiry => Self {
                workload: Workload::ShortTtls,
                keys: 2,
                think: 100..30 * MS,
                sync: 10 * MS..40 * MS,
                keeps_clock_majority: false,
                ..plan
            },
            Focus::OverdueReads => plan.with_overdue_reads(),
            Focus::SnapshotFallback => Self {
                workload: Workload::Mixed,
                think: 100..100 * MS,
                segment_bytes: 16 << 10,
                snapshot_bytes: random.pick(&[500, 3_000]),
                ..plan
            },
            Focus::BlockedClients => Self {
                applications: Some(Applications {
                    forwards: random.one_in(2),
                    scripts_per_mille: 0,
                }),
                clients: 1,
                workers: [[Work::Producer; 2].as_slice(), &[Work::Consumer; 8]].concat(),
                think: 100..100 * MS,
                // Script jobs are slow, so that blocking commands often time out during one.
                work: 5 * MS..40 * MS,
                // Pipelines are not split, and their logged replies fit into a segment.
                entries_on_loop: 16 << 10,
                segment_bytes: 256 << 10,
                // The queue check tolerates one lost element per unknown outcome, so client
                // timeouts must be rare.
                timeout: 15 * SECOND,
                fault_gap: SECOND..4 * SECOND,
                ..plan
            },
            Focus::HiddenCosts => Self {
                workers: vec![Work::Pipeliner],
                think: 100..50 * MS,
                entries_on_loop: 32,
                ..plan
            },
            Focus::Eviction => plan.with_eviction(random.coin()),
            Focus::FullQueue => plan.with_full_queue(random.coin()),
            Focus::SiteSwitch => plan.with_sites(&mut random),
            Focus::SmallTables => plan.with_small_tables(),
            Focus::Resharding => plan.with_resharding(&mut random),
            Focus::SlowNodes => plan.with_slow_nodes(&mut random),
            Focus::Proxies => plan.with_proxies(&mut random),
            Focus::MinorityReads => plan.with_minority_reads(),
            Focus::SharedConnections => plan.with_shared_connections(),
        }
    }

    fn with_overdue_reads(self) -> Self {
        Self {
            workload: Workload::ShortTtls,
            keys: 2,
            think: 100..30 * MS,
            sync: 100..2 * MS,
            // Clients soon give up on a stalled write, and go on reading.
            timeout: 300 * MS,
            // The disks stall halfway through, three seconds before the clients change keys.
            chaos: 18 * SECOND,
            fault_gap: SECOND..4 * SECOND,
            ..self
        }
    }

    fn with_small_tables(self) -> Self {
        Self {
            applications: Some(Applications { forwards: true, scripts_per_mille: 0 }),
            workload: Workload::Counters,
            clients: 4,
            workers: vec![Work::Queues, Work::Retrier],
            value_bytes: 8,
            timeout: 15 * SECOND,
            chaos: 8 * SECOND,
            fault_gap: 200 * MS..SECOND,
            // Bursts of entries apply quickly, and do not each cause a snapshot.
            entries_on_loop: 16 << 10,
            snapshot_bytes: 50_000,
            ..self.with_shared_connections()
        }
    }

    fn with_proxies(self, random: &mut Random) -> Self {
        Self {
            leases: random.pick(&[Leases::None, Leases::All]),
            workers: Vec::new(),
            chaos: 10 * SECOND,
            fault_length: 200 * MS..SECOND,
            ..self.with_small_tables()
        }
    }

    fn with_resharding(self, random: &mut Random) -> Self {
        Self {
            applications: Some(Applications {
                forwards: random.one_in(3),
                scripts_per_mille: random.pick(&[0, 200]),
            }),
            leases: random.pick(&[Leases::None, Leases::All]),
            clients: 3,
            workers: [Work::Queues, Work::Transactions, Work::Retrier].repeat(2),
            value_bytes: self.value_bytes.min(100),
            ..self.with_shared_connections()
        }
    }

    fn with_eviction(self, forwards: bool) -> Self {
        Self {
            applications: Some(Applications { forwards, scripts_per_mille: 200 }),
            workers: [Work::Cacher, Work::Queues, Work::Transactions].repeat(2),
            value_bytes: self.value_bytes.min(100),
            think: 100..50 * MS,
            ..self.with_shared_connections()
        }
    }

    fn with_full_queue(self, forwards: bool) -> Self {
        Self {
            applications: Some(Applications { forwards, scripts_per_mille: 0 }),
            workers: vec![Work::Backlog],
            think: 100..50 * MS,
            ..self.with_shared_connections()
        }
    }

    fn with_sites(self, random: &mut Random) -> Self {
        let plan = self.with_shared_connections();
        Self {
            nodes: random.pick(&[1, 3, 3, 3]),
            changes_members: true,
            applications: Some(Applications { forwards: random.coin(), scripts_per_mille: 0 }),
            leases: random.pick(&[Leases::None, Leases::All]),
            clients: 3,
            think: 100..300 * MS,
            // A follower that is behind a snapshot is sent the snapshot.
            options: Options { trailing_bytes: 0, catch_up_bytes: 0, ..plan.options },
            segment_bytes: 32 << 10,
            snapshot_bytes: random.pick(&[3_000, 20_000]),
            value_bytes: 8,
            // Most switches meet only the fault that is aimed at them.
            fault_gap: 2 * SECOND..10 * SECOND,
            ..plan
        }
    }

    fn with_minority_reads(self) -> Self {
        Self {
            nodes: 5,
            applications: Some(Applications { forwards: true, scripts_per_mille: 0 }),
            leases: Leases::None,
            keeps_clock_majority: false,
            workload: Workload::Reads,
            keys: 1,
            clients: 6,
            think: 100..100 * MS,
            timeout: 300 * MS,
            chaos: 30 * SECOND,
            fault_length: SECOND..2 * SECOND,
            ..self.with_shared_connections()
        }
    }

    fn with_shared_connections(self) -> Self {
        let (forwards, tick) = (self.seed % 100 > 80, 10 * MS);
        Self {
            applications: Some(Applications { forwards, scripts_per_mille: 0 }),
            leases: if matches!(self.seed % 100, 68 | 98) { Leases::All } else { Leases::None },
            clients: 1,
            think: 100..200 * MS,
            // Elections are short, and replication keeps up with the connections.
            tick,
            options: Options {
                tick_us: tick,
                election_ticks: 16..32,
                heartbeat_ticks: 2,
                append_bytes_max: 1 << 20,
                inflight_messages_max: 256,
                inflight_bytes_max: 8 << 20,
                ..self.options
            },
            // Several batches fit into a round trip, and a write may commit before an earlier read
            // is confirmed.
            latency: 2 * MS..10 * MS,
            sync: 100..2 * MS,
            segment_bytes: 256 << 10,
            fault_gap: 400 * MS..2 * SECOND,
            ..self
        }
    }
}

/// Keeps only the newest snapshot of a sorted list of files, if there is an older one.
pub(crate) fn keep_newest_snapshot(files: &mut Vec<(PathBuf, u64)>) {
    files.retain(|(path, _)| path.starts_with("/data/snapshots"));
    *files = match &files[..] {
        [.., _, newest] => vec![newest.clone()],
        _ => Vec::new(),
    };
}
