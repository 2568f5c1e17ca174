//! The capacity of the disk for more writes, which is the input of admission control.

use raftkv_frontends::Unavailable;
use raftkv_replica::Replica;
use raftkv_replica::event_loop::Capacity;

use crate::disk::Disk;
use crate::disk::snapshots::Snapshots;

pub(super) fn disk_capacity(replica: &Replica, disk: &Disk, snapshots: &Snapshots) -> Capacity {
    let log_bytes = replica.raft().bytes_above_snapshot();
    if disk.is_full() {
        Capacity::Exhausted(Unavailable::NoSpace)
    } else if snapshots.is_stuck(log_bytes) {
        Capacity::Exhausted(Unavailable::Overloaded)
    } else if disk.is_behind() || !snapshots.lets_grow(log_bytes) {
        Capacity::Throttled
    } else {
        Capacity::Available
    }
}

/// Checks a blocking write, such as BLPOP. Its entry is small, so only the hard limits apply.
pub(super) fn check_blocking_write(
    replica: &Replica,
    disk: &Disk,
    snapshots: &Snapshots,
) -> Result<(), Unavailable> {
    match Capacity::of(replica, || disk_capacity(replica, disk, snapshots)) {
        Capacity::Exhausted(reason) => Err(reason),
        Capacity::Throttled if snapshots.is_overdue(replica.raft().bytes_above_snapshot()) => {
            Err(Unavailable::Overloaded)
        }
        _ => Ok(()),
    }
}
