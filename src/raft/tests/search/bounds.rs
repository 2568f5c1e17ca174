//! The searches and their bounds. Each allows only some kinds of steps, because several narrow
//! searches reach much deeper than one that allows everything.

use raftkv_test_raft::search::Kind::{
    self, Change, Delay, FollowerRead, Hints, LoseLog, Loss, Overlap, Read, Restart, Retry,
    SlowDisk, Snapshot, Tick, Transfer, Wipe, Write,
};
use raftkv_test_raft::search::TIMEOUT_TICKS;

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

/// The search that follows each opening. The lab's checker begins with the same openings.
pub(crate) const AFTER_OPENING: &Search =
    &search("openings", ONE_ENTRY, [2, 3], &[Write, Read, Retry, Restart, Snapshot, Loss, Delay]);

impl Search {
    /// Returns the commands that create the cluster. All its servers are empty.
    pub(crate) fn setup(&self) -> Vec<String> {
        let cluster = format!("cluster {} timeout={TIMEOUT_TICKS}", self.cluster);
        let mut commands = vec![cluster, "check_rules".into(), "store_logs".into()];
        if self.kinds.contains(&Wipe) {
            // The first tick lets the founders see that all of them are empty.
            commands.extend(["detect_disk_loss all".into(), "(tick all)".into()]);
        }
        commands
    }
}
