//! The searches and their bounds. Each allows only some kinds of steps, because several narrow
//! searches reach much deeper than one that allows everything.

use Kind::{
    Change, Delay, FollowerRead, Hints, LoseLog, Loss, Overlap, Read, Restart, Retry, SlowDisk,
    Snapshot, Tick, Transfer, Wipe, Write,
};

use crate::servers::Input;

/// The election timeout. It is fixed, because the search chooses which server times out.
pub(crate) const TIMEOUT_TICKS: u32 = 4;

/// A kind of step. Every search also has election timeouts and partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Write,
    /// A read on a server that believes that it leads.
    Read,
    FollowerRead,
    /// One tick, on which a leader sends heartbeats and a recovering server repeats its requests.
    Tick,
    /// Enough ticks for a leader to send unacknowledged entries, or its snapshot, again.
    Retry,
    /// A crash, which loses unsynced writes, and a restart.
    Restart,
    Snapshot,
    Transfer,
    /// Any change of the voters, or the addition or removal of a learner.
    Change,
    /// The caller reports that a follower is unreachable, is eager, or is receiving a large entry.
    Hints,
    /// A disk stops syncing, syncs one write, or catches up.
    SlowDisk,
    /// A server restarts with an empty disk, or with only its term and vote.
    Wipe,
    LoseLog,
    /// A single message is lost, or a partition begins, in the middle of an exchange.
    Loss,
    /// Any earlier message is delivered, whether it was lost or delivered before.
    Delay,
    /// An action happens in the middle of another action's exchange.
    Overlap,
}

pub(crate) struct Search {
    pub(crate) name: &'static str,
    /// The arguments of the scenario command `cluster`.
    pub(crate) cluster: &'static str,
    pub(crate) kinds: &'static [Kind],
    /// The greatest total cost of a run in `cargo test`, and in the full tier.
    pub(crate) bounds: [u8; 2],
}

const fn search(
    name: &'static str,
    cluster: &'static str,
    bounds: [u8; 2],
    kinds: &'static [Kind],
) -> Search {
    Search { name, cluster, kinds, bounds }
}

const THREE: &str = "n1 n2 n3";
const FIVE: &str = "n1 n2 n3 n4 n5";
const ONE_ENTRY: &str = "n1 n2 n3 append_bytes=1";
const LEASES: &str = "n1 n2 n3 lease=yes";
const LEARNER: &str = "n1 n2 learners=n3";
/// With a preferred quorum, and with entries that stay in memory after a snapshot.
const TUNED: &str = "n1 n2 n3 front=yes trailing=1000";

#[rustfmt::skip]
pub(crate) const SEARCHES: &[Search] = &[
    search("elections", THREE, [4, 5], &[Restart, Transfer, Loss, Delay]),
    search("logs", ONE_ENTRY, [4, 6], &[Write, Retry]),
    search("lost-appends", ONE_ENTRY, [4, 5], &[Write, Retry, Restart, Loss]),
    search("slow-disks", THREE, [4, 5], &[Write, FollowerRead, Restart, SlowDisk]),
    search("reads", THREE, [4, 5], &[Write, Read, Delay]),
    search("follower-reads", THREE, [4, 5], &[FollowerRead, Tick, Restart, Delay]),
    search("leases", LEASES, [3, 4], &[Write, Read, Tick, Retry, Restart, Transfer, Hints, Delay]),
    search("snapshots", THREE, [4, 5], &[Write, Retry, Restart, Snapshot, Delay]),
    search("evictions", "n1 n2 n3 memory=0", [4, 5], &[Write, Retry, Snapshot]),
    search("members", LEARNER, [3, 4], &[Change, Retry, Restart, Snapshot]),
    search("member-reads", LEARNER, [3, 4], &[Change, Read, FollowerRead, Loss, Delay]),
    search("member-leases", "n1 n2 learners=n3 lease=yes", [2, 3], &[Change, Read, Tick, Loss]),
    search("member-disks", "n1 n2 n3 learners=n4", [3, 3], &[Change, Tick, Wipe]),
    search("lost-logs", THREE, [4, 5], &[Write, Tick, Restart, LoseLog, Delay]),
    search("lost-disks", THREE, [4, 5], &[Write, Tick, Restart, FollowerRead, Wipe]),
    search("late-recovery", THREE, [4, 5], &[Tick, Wipe, Loss, Delay]),
    search("fence", THREE, [5, 6], &[Tick, Wipe]),
    search("lease-disks", LEASES, [3, 4], &[Tick, Restart, Wipe, LoseLog]),
    search("slow-recovery", THREE, [4, 5], &[Tick, Restart, Snapshot, Transfer, SlowDisk, Wipe]),
    search("four", "n1 n2 n3 n4", [3, 4], &[Write, Read, FollowerRead, Loss]),
    search("five", FIVE, [2, 3], &[Write, Read, FollowerRead, Tick, Wipe]),
    search("mixed", TUNED, [3, 4], &[
        Write, Read, FollowerRead, Tick, Restart, Snapshot, Transfer, Hints, SlowDisk, Loss, Delay,
    ]),
    search("overlaps", THREE, [4, 5], &[Write, Read, Restart, Transfer, Overlap]),
];

impl Search {
    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    /// Returns the commands that create the cluster. All its servers are empty.
    pub(crate) fn setup(&self) -> Vec<String> {
        let cluster = format!("cluster {} timeout={TIMEOUT_TICKS}", self.cluster);
        let mut commands = vec![cluster, "check_rules".into(), "store_logs".into()];
        if self.has(Wipe) {
            // The first tick lets the founders see that all of them are empty.
            commands.extend(["detect_disk_loss all".into(), "(tick all)".into()]);
        }
        commands
    }

    /// Returns the settings that the caller of `Raft` must make after each restart.
    pub(crate) fn settings(&self) -> impl Iterator<Item = Input> + use<> {
        let founders = self.has(Wipe).then_some(Input::NeedAllFounders);
        let members = (self.has(Wipe) && self.has(Change)).then_some(Input::Reconfigured);
        founders.into_iter().chain(members)
    }
}
