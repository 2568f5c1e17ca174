//! Admission control: decides whether the leader accepts, postpones or rejects a write.
//!
//! Unsynced entries use memory, and log that no snapshot covers lengthens a restart. When either
//! grows too fast, writes queue here in order and their connections are not read. This backpressure
//! slows a bulk load down without requiring retries. Writes are rejected only when waiting cannot
//! help, or when there has been no capacity for [`OVERLOAD_TIMEOUT`]. Either makes the leader give
//! way if another node can lead, and its writes then wait to be redirected.

use core::time::Duration;
use std::collections::VecDeque;

use raftkv_storage::outcome::Unavailable;

use super::host::{Capacity, Host};
use super::request::Client;
use crate::event_loop::Time;
use crate::state_machine::{DiskState, Input, RequestId};

/// Writes are rejected once there has been no capacity for this long.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The decision about a write that is ready for the replica.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    Start,
    Wait,
    Refuse(Unavailable),
}

impl Verdict {
    /// Decides about a blocking write, such as BLPOP. Its entry is small, so only the hard limits
    /// apply.
    pub(super) fn for_blocking(capacity: Capacity, is_overdue: impl FnOnce() -> bool) -> Self {
        match capacity {
            Capacity::Exhausted(reason) => Self::Refuse(reason),
            Capacity::Throttled if is_overdue() => Self::Refuse(Unavailable::Overloaded),
            _ => Self::Start,
        }
    }
}

/// The queue of writes that wait for capacity.
#[derive(Debug)]
pub(super) struct Admission<T> {
    postponed: VecDeque<RequestId>,
    /// When capacity was last seen to be available.
    available_at: T,
    /// Whether the overload timeout has passed, and the disk has not caught up since.
    is_overloaded: bool,
}

impl<T: Time> Admission<T> {
    pub(super) fn new(now: T) -> Self {
        Self { postponed: VecDeque::new(), available_at: now, is_overloaded: false }
    }

    pub(super) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Restarts the overload timeout if there is capacity, and tells the replica whether the disk
    /// takes writes. The replica learns of a hung disk from [`Input::Tick`] instead.
    pub(super) fn observe<C: Client<Time = T>>(&mut self, host: &mut impl Host<C>) {
        let (capacity, of_disk, now) = (host.capacity(), host.disk_capacity(), host.now());
        if matches!(capacity, Capacity::Available) {
            self.available_at = now;
        }
        self.is_overloaded = !matches!(of_disk, Capacity::Available)
            && (self.is_overloaded || now - self.available_at >= OVERLOAD_TIMEOUT);
        host.replica().handle(Input::Disk(match of_disk {
            Capacity::Exhausted(Unavailable::NoSpace) => DiskState::Full,
            Capacity::Exhausted(_) => DiskState::Overloaded,
            _ if self.is_overloaded => DiskState::Overloaded,
            _ => DiskState::Healthy,
        }));
    }

    /// Decides about a write, and queues it if it must wait. `is_retry` means that it comes from
    /// [`Admission::take_oldest`].
    pub(super) fn admit(
        &mut self,
        id: RequestId,
        is_retry: bool,
        capacity: Capacity,
        now: T,
    ) -> Verdict {
        match capacity {
            Capacity::Available if is_retry => return Verdict::Start,
            Capacity::Available if self.postponed.is_empty() => {
                self.available_at = now;
                return Verdict::Start;
            }
            Capacity::Throttled if now - self.available_at >= OVERLOAD_TIMEOUT => {
                return Verdict::Refuse(Unavailable::Overloaded);
            }
            Capacity::Exhausted(reason) => return Verdict::Refuse(reason),
            _ if is_retry => self.postponed.push_front(id),
            _ => self.postponed.push_back(id),
        }
        Verdict::Wait
    }

    pub(super) fn take_oldest(&mut self) -> Option<RequestId> {
        self.postponed.pop_front()
    }

    pub(super) fn is_oldest(&self, id: RequestId) -> bool {
        self.postponed.front() == Some(&id)
    }

    /// Removes a write that has ended.
    pub(super) fn forget(&mut self, id: RequestId) {
        if let Some(position) = self.postponed.iter().position(|it| *it == id) {
            self.postponed.remove(position);
        }
    }
}
