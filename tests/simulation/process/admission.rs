//! Admission control in a simulated process: runs the node's `Admission` against a small limit on
//! unsynced bytes.
//!
//! The checks are that writes are admitted in order of arrival, never by a leader without capacity,
//! and rejected as overloaded only after a long time without it.

use std::ops::ControlFlow;
use std::sync::mpsc;
use std::time::Duration;

use raftkv_raft::Role;
use raftkv_replica::RequestId;
use raftkv_replica::event_loop::{Admission, Capacity, QueuedWrite};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_test_replicas::Shorthands;

use super::Process;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::world::World;

/// How long a leader must lack capacity before it rejects a write.
const OVERLOAD_MIN: Duration = Duration::from_secs(5);

type Rejection = (RequestId, Unavailable);

struct Write {
    request: RequestId,
    batch: Batch,
    rejections: mpsc::Sender<Rejection>,
}

impl QueuedWrite for Write {
    fn reject(self, reason: Unavailable) {
        self.rejections.send((self.request, reason)).unwrap();
    }

    fn is_abandoned(&self) -> bool {
        false
    }
}

pub(super) struct Throttle {
    admission: Admission<Write, Duration>,
    backlog_bytes: usize,
    rejections: (mpsc::Sender<Rejection>, mpsc::Receiver<Rejection>),
    last_admitted: RequestId,
    had_capacity_at: Duration,
}

impl Throttle {
    pub(super) fn new(backlog_bytes: usize, now: Duration) -> Self {
        Self {
            admission: Admission::new(now),
            backlog_bytes,
            rejections: mpsc::channel(),
            last_admitted: RequestId(0),
            had_capacity_at: now,
        }
    }
}

impl Process {
    pub(super) fn has_postponed(&self) -> bool {
        self.throttle.as_ref().is_some_and(|it| it.admission.has_postponed())
    }

    fn disk_capacity(&self) -> Capacity {
        match &self.throttle {
            _ if self.is_full => Capacity::Exhausted(Unavailable::NoSpace),
            Some(it) if self.queue.pending_bytes() > it.backlog_bytes => Capacity::Throttled,
            _ => Capacity::Available,
        }
    }

    fn capacity(&self) -> Capacity {
        Capacity::of(&self.replica, || self.disk_capacity())
    }

    /// Shows admission control the state of the disk, which it reports to the replica.
    pub(super) fn observe_capacity(&mut self, now: Duration) {
        let (capacity, of_disk) = (self.capacity(), self.disk_capacity());
        let Some(throttle) = &mut self.throttle else { return };
        if matches!(capacity, Capacity::Available) {
            throttle.had_capacity_at = now;
        }
        throttle.admission.observe(capacity, now);
        throttle.admission.report_disk(of_disk, &mut self.replica, now);
    }

    fn submit_admitted(&mut self, Write { request, batch, .. }: Write) {
        let (raft, capacity) = (self.replica.raft(), self.disk_capacity());
        if raft.role() == Role::Leader && !matches!(capacity, Capacity::Available) {
            violation!(
                "admission",
                "{} admits a write with a disk that is {capacity:?}",
                raft.id()
            );
        }
        let last = std::mem::replace(&mut self.throttle.as_mut().unwrap().last_admitted, request);
        if request < last {
            violation!("admission", "{} admits {request:?} after {last:?}", raft.id());
        }
        self.replica.submit(request, batch);
    }
}

impl World {
    pub(super) fn uptime(&self, at: usize) -> Duration {
        Duration::from_micros(self.servers[at].clock.monotonic_us(self.now))
    }

    pub(super) fn admit(&mut self, at: usize, request: RequestId, batch: Batch) {
        let now = self.uptime(at);
        let process = self.servers[at].process.as_mut().unwrap();
        let (capacity, throttle) = (process.capacity(), process.throttle.as_mut().unwrap());
        let write = Write { request, batch, rejections: throttle.rejections.0.clone() };
        if let Some(write) = throttle.admission.admit(write, capacity, now) {
            process.submit_admitted(write);
        } else if !self.answer_rejected(at) {
            self.count(Case::PostponedWrite);
        }
    }

    /// Retries the postponed writes, at the start of a turn.
    pub(super) fn retry_postponed(&mut self, at: usize) {
        let now = self.uptime(at);
        let Some(process) = &mut self.servers[at].process else { return };
        if process.has_postponed() || process.is_full {
            process.observe_capacity(now);
        }
        while let Some(process) = self.servers[at].process.as_mut().filter(|it| it.has_postponed())
        {
            let (capacity, throttle) = (process.capacity(), process.throttle.as_mut().unwrap());
            match throttle.admission.retry(capacity, now) {
                ControlFlow::Continue(Some(write)) => process.submit_admitted(write),
                ControlFlow::Continue(None) => drop(self.answer_rejected(at)),
                ControlFlow::Break(()) => break,
            }
        }
    }

    /// Withdraws a write, whether it is postponed or the replica holds it.
    pub(super) fn withdraw_write(&mut self, at: usize, request: RequestId) {
        let process = self.servers[at].process.as_mut().unwrap();
        process.replica.stop_waiting(request);
        if let Some(throttle) = &mut process.throttle {
            throttle.admission.withdraw(|write| write.request == request);
            self.answer_rejected(at);
        }
    }

    /// Answers the write that was just rejected. Returns false if there is none.
    fn answer_rejected(&mut self, at: usize) -> bool {
        let throttle = self.servers[at].process.as_ref().unwrap().throttle.as_ref().unwrap();
        let Ok((request, reason)) = throttle.rejections.1.try_recv() else { return false };
        let waited = self.uptime(at) - throttle.had_capacity_at;
        if reason == Unavailable::Overloaded && waited < OVERLOAD_MIN {
            violation!("admission", "{} is overloaded after only {waited:?}", self.names[at]);
        }
        self.count(Case::RejectedWrite);
        self.answer(at, request, Err(Error::Unavailable(reason)));
        true
    }
}
