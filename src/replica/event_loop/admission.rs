//! Admission control: decides whether the leader accepts, postpones or rejects a write.
//!
//! Unsynced entries use memory, and log that no snapshot covers lengthens a restart. When either
//! grows too fast, writes queue here in order and their connections are not read. This backpressure
//! slows a bulk load down without requiring retries. Writes are rejected only when waiting cannot
//! help, or when there has been no capacity for [`OVERLOAD_TIMEOUT`]. Either makes the leader give
//! way if another node can lead, and its writes then wait to be redirected.

use core::time::Duration;
use std::collections::VecDeque;
use std::ops::ControlFlow;

use raftkv_raft::Role;
use raftkv_storage::outcome::Unavailable;

use super::time::Time;
use crate::state_machine::{DiskState, Input, Replica};

/// Writes are rejected once there has been no capacity for this long.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the node can take another write.
#[derive(Clone, Copy, Debug)]
pub enum Capacity {
    Available,
    /// Not until the disk or the snapshot in progress catches up.
    Throttled,
    /// Not now, although the disk is not to blame: leadership is about to move, or the process has
    /// just been paused and clients may have left.
    Yielding,
    Exhausted(Unavailable),
}

impl Capacity {
    /// Returns the node's capacity, given that of its disk.
    pub fn of(replica: &Replica, of_disk: impl FnOnce() -> Self) -> Self {
        if replica.raft().role() != Role::Leader {
            // The replica will redirect the client.
            return Self::Available;
        }
        match of_disk() {
            Self::Throttled | Self::Exhausted(_) if replica.should_yield() => Self::Yielding,
            Self::Available if replica.is_log_memory_full() => Self::Throttled,
            capacity => capacity,
        }
    }
}

/// A write that has not reached the replica yet.
pub trait QueuedWrite {
    /// Tells the client that the write was not executed.
    fn reject(self, reason: Unavailable);
    /// Returns whether the client has disconnected.
    fn is_abandoned(&self) -> bool;
}

/// The queue of writes that wait for capacity.
#[derive(Debug)]
pub struct Admission<W, T> {
    postponed: VecDeque<W>,
    /// When capacity was last seen to be available.
    available_at: T,
    /// Whether the overload timeout has passed, and the disk has not caught up since.
    is_overloaded: bool,
}

impl<W: QueuedWrite, T: Time> Admission<W, T> {
    pub fn new(now: T) -> Self {
        Self { postponed: VecDeque::new(), available_at: now, is_overloaded: false }
    }

    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Restarts the overload timeout if there is capacity.
    pub fn observe(&mut self, capacity: Capacity, now: T) {
        if matches!(capacity, Capacity::Available) {
            self.available_at = now;
        }
    }

    /// Tells the replica whether the disk takes writes. Its tick is told of a hang.
    pub fn report_disk(&mut self, capacity: Capacity, replica: &mut Replica, now: T) {
        self.is_overloaded = !matches!(capacity, Capacity::Available)
            && (self.is_overloaded || now - self.available_at >= OVERLOAD_TIMEOUT);
        replica.handle(Input::Disk(match capacity {
            Capacity::Exhausted(Unavailable::NoSpace) => DiskState::Full,
            Capacity::Exhausted(_) => DiskState::Overloaded,
            _ if self.is_overloaded => DiskState::Overloaded,
            _ => DiskState::Healthy,
        }));
    }

    /// Returns the write if it may be submitted now. Otherwise postpones or rejects it.
    pub fn admit(&mut self, write: W, capacity: Capacity, now: T) -> Option<W> {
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
    pub fn retry(&mut self, capacity: Capacity, now: T) -> ControlFlow<(), Option<W>> {
        let Some(write) = self.postponed.pop_front() else { return ControlFlow::Break(()) };
        match self.apply_timeout(capacity, now) {
            _ if write.is_abandoned() => {}
            Capacity::Available => return ControlFlow::Continue(Some(write)),
            Capacity::Throttled | Capacity::Yielding => {
                self.postponed.push_front(write);
                return ControlFlow::Break(());
            }
            Capacity::Exhausted(reason) => write.reject(reason),
        }
        ControlFlow::Continue(None)
    }

    /// Rejects the postponed writes for which `is_withdrawn` is true.
    pub fn withdraw(&mut self, mut is_withdrawn: impl FnMut(&mut W) -> bool) {
        for mut write in std::mem::take(&mut self.postponed) {
            if is_withdrawn(&mut write) {
                write.reject(Unavailable::Busy);
            } else {
                self.postponed.push_back(write);
            }
        }
    }

    /// Rejects the postponed writes at shutdown. They never reached the log, so a retry is safe.
    pub fn reject_all(&mut self) {
        for write in self.postponed.drain(..) {
            write.reject(Unavailable::Stopping);
        }
    }

    fn apply_timeout(&self, capacity: Capacity, now: T) -> Capacity {
        match capacity {
            Capacity::Throttled if now - self.available_at >= OVERLOAD_TIMEOUT => {
                Capacity::Exhausted(Unavailable::Overloaded)
            }
            capacity => capacity,
        }
    }
}
