//! Admission control in a simulated process, with a small limit on unsynced bytes.
//!
//! The checks are that writes are admitted in order of arrival, never by a leader without capacity,
//! and rejected as overloaded only after a long time without it.

use std::time::Duration;

use raftkv_raft::Role;
use raftkv_replica::RequestId;
use raftkv_replica::requests::Capacity;
use raftkv_storage::outcome::Unavailable;

use super::Process;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::world::World;

/// How long a leader must lack capacity before it rejects a write.
const OVERLOAD_MIN: Duration = Duration::from_secs(5);

pub(super) struct Throttle {
    backlog_bytes: usize,
    last_admitted: RequestId,
    had_capacity_at: Duration,
}

impl Throttle {
    pub(super) fn new(backlog_bytes: usize, now: Duration) -> Self {
        Self { backlog_bytes, last_admitted: RequestId(0), had_capacity_at: now }
    }
}

impl Process {
    pub(super) fn disk_capacity(&self) -> Capacity {
        match &self.throttle {
            _ if self.is_full => Capacity::Exhausted(Unavailable::NoSpace),
            Some(it) if self.queue.pending_bytes() > it.backlog_bytes => Capacity::Throttled,
            _ => Capacity::Available,
        }
    }

    /// Notes the capacity that admission control is about to see.
    pub(super) fn note_capacity(&mut self, now: Duration) {
        let capacity = Capacity::of(&self.replica, || self.disk_capacity());
        if let (Capacity::Available, Some(throttle)) = (capacity, &mut self.throttle) {
            throttle.had_capacity_at = now;
        }
    }

    /// Checks a batch with writes that has just been submitted.
    pub(super) fn check_admitted(&mut self, request: RequestId) {
        let (raft, capacity) = (self.replica.raft(), self.disk_capacity());
        if raft.role() == Role::Leader && !matches!(capacity, Capacity::Available) {
            violation!(
                "admission",
                "{} admits a write with a disk that is {capacity:?}",
                raft.id()
            );
        }
        let Some(throttle) = &mut self.throttle else { return };
        let last = std::mem::replace(&mut throttle.last_admitted, request);
        if request < last {
            violation!("admission", "{} admits {request:?} after {last:?}", raft.id());
        }
    }
}

impl World {
    /// Retries the postponed writes, at the start of a turn.
    pub(super) fn retry_postponed(&mut self, at: usize) {
        let now = self.uptime(at);
        let Some(process) = &mut self.servers[at].process else { return };
        if process.requests.has_waiting() || process.is_full && process.throttle.is_some() {
            process.note_capacity(now);
            self.run_requests(at, |requests, host| requests.resume(host));
        }
    }

    pub(super) fn check_refusal(&mut self, at: usize, reason: Unavailable) {
        let Some(throttle) = &self.servers[at].process.as_ref().unwrap().throttle else { return };
        let waited = self.uptime(at) - throttle.had_capacity_at;
        if reason == Unavailable::Overloaded && waited < OVERLOAD_MIN {
            violation!("admission", "{} is overloaded after only {waited:?}", self.names[at]);
        }
        self.count(Case::RejectedWrite);
    }
}
