//! Focused runs: plans aimed at situations that random plans reach only once in thousands of seeds.
//!
//! They change the workload, the timing and the choice of faults. The checks are the usual ones.

use std::path::PathBuf;

use raftkv_test_support::random::Random;

use crate::plan::{Fault, MS, Plan, SECOND, Workload};

/// The situation that a run aims at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Focus {
    /// A key is read on several servers while the entry that expires it is not yet committed, and
    /// their clocks disagree on whether it is due.
    Expiry,
    /// The newest snapshot is corrupted. The log may reach back to the previous one, may have been
    /// compacted, or, on a slow disk, may end before the snapshot does.
    SnapshotFallback,
}

impl Focus {
    /// Selects seeds of no other kind of run. A change invalidates the recorded seeds of planted
    /// bugs.
    fn of(seed: u64) -> Option<Self> {
        match seed % 50 {
            23 => Some(Self::Expiry),
            44 => Some(Self::SnapshotFallback),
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
            Self::SnapshotFallback => (
                &[F::HungSync, F::SlowSyncs, F::FlipBit],
                &[F::IsolateNode, F::TornPowerLoss, F::PowerLossInSnapshot, F::GarbageSector],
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
            Focus::SnapshotFallback => Self {
                workload: Workload::Mixed,
                think: 100..100 * MS,
                segment_bytes: 16 << 10,
                snapshot_bytes: random.pick(&[500, 3_000]),
                ..plan
            },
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
