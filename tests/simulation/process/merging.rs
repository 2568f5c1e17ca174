//! Merged batches in a simulated process. Requests pass the node's adaptive `GroupCommit`, or else
//! wait for a fixed time, which makes larger batches from the few clients of a run.

use std::time::Duration;

use raftkv_replica::requests::{Arrival, BatchId, GroupCommit, Request};
use raftkv_replica::router::Work;
use raftkv_storage::keyspace::command::{Batch, Merger};

use super::host::Caller;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::world::{ServerEvent, World};

/// The shortest timer, in microseconds. A slow clock makes a timer fire early.
const DELAY_MIN: u64 = 50;

/// The request path takes each request in its box.
type Requests = Vec<Box<Request<Caller>>>;

#[derive(Default)]
pub(super) struct Merging {
    pub(super) group_commit: Option<GroupCommit<Caller>>,
    /// The time of the process at which its next timer for group commit fires.
    armed: Option<Duration>,
    merger: Merger,
    /// The writes, and the reads, that wait for the fixed time.
    queues: [Requests; 2],
}

impl Merging {
    /// Removes all waiting requests.
    pub(super) fn take_all(&mut self) -> Requests {
        let held = self.group_commit.iter_mut().flat_map(GroupCommit::take_all);
        std::mem::take(&mut self.queues).into_iter().flatten().chain(held).collect()
    }
}

impl World {
    pub(super) fn queue_batch(&mut self, at: usize, mut batch: Batch, caller: Caller, window: u64) {
        let (now, process) = (self.uptime(at), self.servers[at].process.as_mut().unwrap());
        let is_read = !batch.has_writes();
        let may_merge = !(is_read && process.forwarding.is_some());
        let Merging { group_commit, merger, queues, .. } = &mut process.merging;
        if let Some(group_commit) = group_commit {
            group_commit.record_sync(Duration::from_micros(window));
            group_commit.push_batch(&mut batch, (caller, None), may_merge, now);
            return self.arm_group_commit(at);
        }
        let is_first = queues.iter().all(Vec::is_empty);
        let queue = &mut queues[usize::from(is_read)];
        let is_open = |group: &&mut Box<Request<Caller>>| {
            may_merge && matches!(group.work(), Some(Work::Batch(_)))
        };
        let merged = match queue.last_mut().filter(is_open) {
            Some(group) => group.merge(merger, &mut batch, caller),
            None => Err(caller),
        };
        queue.extend(merged.err().map(|caller| Request::of_batch(batch, caller)));
        if is_first {
            self.notify(at, window, ServerEvent::BatchesDue);
        }
    }

    /// Takes a follower's request, or its cancellation.
    pub(super) fn enqueue(&mut self, at: usize, arrival: Arrival<Caller>) {
        let (now, process) = (self.uptime(at), self.servers[at].process.as_mut().unwrap());
        match &mut process.merging.group_commit {
            Some(group_commit) => group_commit.push(arrival, now),
            None => return self.run_requests(at, |requests, host| requests.accept(arrival, host)),
        }
        self.arm_group_commit(at);
    }

    pub(super) fn release_batch(&mut self, at: usize, batch: BatchId) {
        let (now, process) = (self.uptime(at), self.servers[at].process.as_mut().unwrap());
        process.merging.group_commit.as_mut().unwrap().record_replies(batch, now);
        self.arm_group_commit(at);
    }

    fn arm_group_commit(&mut self, at: usize) {
        let now = self.uptime(at);
        let Some(process) = &mut self.servers[at].process else { return };
        let Merging { group_commit, armed, .. } = &mut process.merging;
        let due_at = group_commit.as_ref().and_then(|it| it.due_at(now));
        if let Some(due_at) = due_at.filter(|at| armed.is_none_or(|armed| *at < armed)) {
            *armed = Some(due_at);
            let delay = due_at.saturating_sub(now).as_micros() as u64;
            let delay = if due_at > now { delay.max(DELAY_MIN) } else { 0 };
            self.notify(at, delay, ServerEvent::BatchesDue);
        }
    }

    pub(super) fn submit_queued_batches(&mut self, at: usize) {
        let (now, process) = (self.uptime(at), self.servers[at].process.as_mut().unwrap());
        let Merging { group_commit, armed, queues, .. } = &mut process.merging;
        let mut due =
            Vec::from_iter(std::mem::take(queues).into_iter().flatten().map(Arrival::Request));
        if let Some(group_commit) = group_commit {
            *armed = None;
            group_commit.take_due(&mut due, now);
            if process.requests.has_postponed() {
                group_commit.record_write_stall(now);
            }
        }
        for arrival in due {
            let Arrival::Request(request) = arrival else {
                self.run_requests(at, |requests, host| requests.accept(arrival, host));
                continue;
            };
            if let (Some(Work::Batch(batch)), clients @ 2..) =
                (request.work(), request.clients().len())
            {
                if batch.len() != clients {
                    violation!("merged batch", "{} commands for {clients} clients", batch.len());
                }
                self.count(if batch.has_writes() { Case::MergedWrite } else { Case::MergedRead });
            }
            self.start_request(at, request);
        }
        self.arm_group_commit(at);
    }
}
