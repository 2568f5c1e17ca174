//! Admission control: decides whether the leader accepts, postpones or rejects a write.
//!
//! Unsynced entries use memory, and log that no snapshot covers lengthens a restart. When either
//! grows too fast, writes queue here in order and their connections are not read. This backpressure
//! slows a bulk load down without requiring retries. Writes are rejected only when waiting cannot
//! help, or when there has been no capacity for [`OVERLOAD_TIMEOUT`]. Either makes the leader give
//! way if another node can lead, and its writes then wait to be redirected.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use raftkv_frontends::Unavailable;
use raftkv_raft::Role;
use raftkv_replica::{DiskState, Replica};
use tokio::time::Instant;

use super::PipelineContext;
use super::pending::Submission;
use crate::disk::Disk;
use crate::disk::snapshots::Snapshots;

/// Writes are rejected once there has been no capacity for this long.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the node can take another write.
pub(super) enum Capacity {
    Available,
    /// Not until the disk or the snapshot in progress catches up.
    Throttled,
    /// Not here: leadership is about to move, because this node's disk has failed.
    Yielding,
    Exhausted(Unavailable),
}

impl Capacity {
    pub(super) fn of(replica: &Replica, disk: &Disk, snapshots: &Snapshots) -> Self {
        if replica.raft().role() != Role::Leader {
            // The replica will redirect the client.
            return Self::Available;
        }
        match Self::of_disk(replica.raft().bytes_above_snapshot(), disk, snapshots) {
            Self::Throttled | Self::Exhausted(_) if replica.should_yield() => Self::Yielding,
            Self::Available if replica.is_log_memory_full() => Self::Throttled,
            capacity => capacity,
        }
    }

    fn of_disk(log_bytes: usize, disk: &Disk, snapshots: &Snapshots) -> Self {
        if disk.is_full() {
            Self::Exhausted(Unavailable::NoSpace)
        } else if snapshots.is_stuck(log_bytes) {
            Self::Exhausted(Unavailable::Overloaded)
        } else if disk.is_behind() || !snapshots.lets_grow(log_bytes) {
            Self::Throttled
        } else {
            Self::Available
        }
    }
}

/// Checks a blocking write, such as BLPOP. Its entry is small, so only the hard limits apply.
pub(super) fn check_blocking_write(
    replica: &Replica,
    disk: &Disk,
    snapshots: &Snapshots,
) -> Result<(), Unavailable> {
    match Capacity::of(replica, disk, snapshots) {
        Capacity::Exhausted(reason) => Err(reason),
        Capacity::Throttled if snapshots.is_overdue(replica.raft().bytes_above_snapshot()) => {
            Err(Unavailable::Overloaded)
        }
        _ => Ok(()),
    }
}

/// The queue of writes that wait for capacity.
#[derive(Debug)]
pub(super) struct Admission {
    postponed: VecDeque<Submission>,
    /// When capacity was last seen to be available.
    available_at: Instant,
    /// Whether the overload timeout has passed, and the disk has not caught up since.
    is_overloaded: bool,
}

impl Admission {
    pub(super) fn new(now: Instant) -> Self {
        Self { postponed: VecDeque::new(), available_at: now, is_overloaded: false }
    }

    pub(super) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Restarts the overload timeout if there is capacity.
    pub(super) fn observe(&mut self, capacity: Capacity, now: Instant) {
        if matches!(capacity, Capacity::Available) {
            self.available_at = now;
        }
    }

    /// Tells the replica whether the disk takes writes. Its tick is told of a hang.
    pub(super) fn report_disk(&mut self, context: &mut PipelineContext<'_>) {
        let PipelineContext { replica, disk, snapshots, now, .. } = context;
        let capacity = Capacity::of_disk(replica.raft().bytes_above_snapshot(), disk, snapshots);
        self.is_overloaded = !matches!(capacity, Capacity::Available)
            && (self.is_overloaded || *now - self.available_at >= OVERLOAD_TIMEOUT);
        replica.set_disk(match capacity {
            Capacity::Exhausted(Unavailable::NoSpace) => DiskState::Full,
            Capacity::Exhausted(_) => DiskState::Overloaded,
            _ if self.is_overloaded => DiskState::Overloaded,
            _ => DiskState::Healthy,
        });
    }

    /// Returns the write if it may be submitted now. Otherwise postpones or rejects it.
    pub(super) fn admit(
        &mut self,
        write: Submission,
        capacity: Capacity,
        now: Instant,
    ) -> Option<Submission> {
        match self.apply_timeout(capacity, now) {
            Capacity::Available if self.postponed.is_empty() => {
                self.available_at = now;
                return Some(write);
            }
            Capacity::Available | Capacity::Throttled | Capacity::Yielding => {
                self.postponed.push_back(write);
            }
            Capacity::Exhausted(reason) => write.reject(reason),
        }
        None
    }

    /// Retries the oldest postponed write. Breaks if there is none or it must keep waiting.
    /// Otherwise continues with the write to submit, or with `None` if it was discarded.
    pub(super) fn retry(
        &mut self,
        capacity: Capacity,
        now: Instant,
    ) -> ControlFlow<(), Option<Submission>> {
        let Some(write) = self.postponed.pop_front() else { return ControlFlow::Break(()) };
        match self.apply_timeout(capacity, now) {
            // The client has disconnected.
            _ if write.reply.is_closed() => {}
            Capacity::Available => return ControlFlow::Continue(Some(write)),
            Capacity::Throttled | Capacity::Yielding => {
                self.postponed.push_front(write);
                return ControlFlow::Break(());
            }
            Capacity::Exhausted(reason) => write.reject(reason),
        }
        ControlFlow::Continue(None)
    }

    /// Rejects the postponed writes at shutdown. They never reached the log, so a retry is safe.
    pub(super) fn reject_all(&mut self) {
        for write in self.postponed.drain(..) {
            write.reject(Unavailable::Stopping);
        }
    }

    fn apply_timeout(&self, capacity: Capacity, now: Instant) -> Capacity {
        match capacity {
            Capacity::Throttled if now - self.available_at >= OVERLOAD_TIMEOUT => {
                Capacity::Exhausted(Unavailable::Overloaded)
            }
            capacity => capacity,
        }
    }
}
