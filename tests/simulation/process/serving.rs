//! Client request handling in a simulated process: pending requests, blocked clients and replies.

use raftkv_raft::Role;
use raftkv_replica::event_loop::MergedOutcome;
use raftkv_replica::router::JobId;
use raftkv_replica::{Outcome, RequestId};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::{Batch, Position};
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::Index;
use raftkv_test_replicas::Shorthands;

use super::Process;
use crate::check::blocked::Liveness;
use crate::check::logs::reads::check_read_index;
use crate::check::violation;
use crate::plan::{MS, SECOND};
use crate::requests::Request;
use crate::workers::queues;
use crate::world::{Event, ServerEvent, World};

/// The server-side timeout of a request.
const REQUEST_DEADLINE: u64 = 5 * SECOND;
/// The cap on the timeout of a blocking command, including one that would block forever.
const WAIT_MAX: u64 = 3 * SECOND;

/// The receiver of an outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// A client, and its number for the request.
    Client(usize, u64),
    Job(JobId),
}

/// A request that has no answer yet.
pub(super) struct Waiting {
    caller: Caller,
    late: Error,
    since: u64,
    /// The index that a read must reflect.
    committed: Index,
}

/// A pending blocking command.
pub(super) struct Blocked {
    waiting: Waiting,
    /// The queue keys that it waits on. Any data in them is available to blocked clients.
    keys: Vec<Vec<u8>>,
    /// The liveness check, which starts when the first attempt has found no data.
    liveness: Option<Liveness>,
}

impl Process {
    pub(crate) fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    /// Returns the client and the request number of each unanswered request.
    pub(crate) fn who_waits(&self) -> Vec<(usize, u64)> {
        let blocked = self.blocked.values().map(|blocked| &blocked.waiting);
        let all = self.waiting.values().chain(blocked);
        let direct = all.filter_map(|waiting| match waiting.caller {
            Caller::Client(client, id) => Some((client, id)),
            Caller::Job(_) => None,
        });
        let routed = self.forwarding.iter().flat_map(|forwarding| forwarding.callers());
        direct.chain(routed).chain(self.merging.callers()).collect()
    }

    /// Returns whether any blocking command is pending.
    pub(crate) fn has_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Returns the request of a caller's batch.
    pub(super) fn request_of(&self, caller: Caller) -> Option<RequestId> {
        self.waiting.iter().find(|(_, waiting)| waiting.caller == caller).map(|(id, _)| *id)
    }

    /// Cancels the blocking command of a caller.
    pub(super) fn unblock(&mut self, caller: Caller) {
        let theirs = self.blocked.iter().find(|(_, blocked)| blocked.waiting.caller == caller);
        if let Some((request, _)) = theirs {
            self.replica.stop_waiting(*request);
        }
    }
}

impl World {
    pub(super) fn request(&mut self, at: usize, client: usize, id: u64, request: &Request) {
        let life = self.servers[at].life;
        let Some(process) = &mut self.servers[at].process else { return };
        let (call, timeout_ms) = request.call().unzip();
        let batch = call.as_ref().map_or_else(|| request.batch(&mut self.encoder), Batch::attempt);
        let key = process.next_request();
        self.checks.replies.takes((at, life, key.0), u32::try_from(client).expect("few clients"));
        if let Some(window) = self.plan.mechanisms.merge_window.filter(|_| call.is_none()) {
            return self.queue_batch(at, batch, (key, (client, id)), window);
        }
        if !self.dispatch_request(at, key, (client, id), batch, call) {
            return;
        }
        let timeout = match timeout_ms {
            None => return,
            Some(0) => WAIT_MAX,
            Some(timeout_ms) => timeout_ms.saturating_mul(MS).min(WAIT_MAX),
        };
        self.notify(at, timeout, ServerEvent::StopWaiting(key));
    }

    /// Passes a request to the router, or else submits it. Returns false if the disk is full.
    pub(super) fn dispatch_request(
        &mut self,
        at: usize,
        key: RequestId,
        (client, id): (usize, u64),
        mut batch: Batch,
        call: Option<BlockedCall>,
    ) -> bool {
        if self.servers[at].process.as_ref().unwrap().forwarding.is_none() {
            return self.submit(at, key, Caller::Client(client, id), batch, call);
        }
        if call.is_some() || self.admit_present(at, (key, (client, id)), &mut batch) {
            self.route(at, key, (client, id), batch, call);
        }
        true
    }

    /// Submits the call, or else the batch, to the replica. Returns false if the disk is full.
    pub(super) fn submit(
        &mut self,
        at: usize,
        key: RequestId,
        caller: Caller,
        batch: Batch,
        call: Option<BlockedCall>,
    ) -> bool {
        let process = self.servers[at].process.as_mut().unwrap();
        let late = if batch.has_writes() { Error::Unknown } else { Error::NoLeader };
        let leads = process.replica.raft().role() == Role::Leader;
        // A follower is not told of a commit until a leader has applied it.
        let committed =
            if leads { self.checks.logs.committed() } else { self.checks.highest_applied };
        let waiting = Waiting { caller, late, since: self.now, committed };
        process.note_work();
        if batch.has_writes() && call.is_none() && process.throttle.is_some() {
            process.waiting.insert(key, waiting);
            self.admit(at, key, batch);
            return true;
        }
        if batch.has_writes() && process.is_full && leads {
            self.answered(at, key, &waiting, Err(Error::Unavailable(Unavailable::NoSpace)));
            return false;
        }
        if let Some(call) = call {
            let keys = queues::keys_of(&call.call);
            process.blocked.insert(key, Blocked { waiting, keys, liveness: None });
            match (caller, &mut process.forwarding) {
                (Caller::Job(job), Some(it)) => {
                    it.router.start_blocking(job, key, call, 0, &mut process.replica)
                }
                _ => process.replica.block(key, call, 0, None),
            }
        } else {
            process.waiting.insert(key, waiting);
            process.replica.submit(key, batch);
        }
        true
    }

    /// Fails the requests that have timed out. A router has its own deadlines.
    pub(super) fn answer_late(&mut self, at: usize) {
        let now = self.now;
        while let Some(process) = &mut self.servers[at].process
            && process.forwarding.is_none()
            && let Some(oldest) = process.waiting.first_entry()
            && now - oldest.get().since > REQUEST_DEADLINE
        {
            let (request, waiting) = oldest.remove_entry();
            self.answered(at, request, &waiting, Err(waiting.late.clone()));
        }
    }

    /// Tells shared connections the positions of their batches, so that later batches can follow
    /// them.
    pub(super) fn place(&mut self, at: usize, positions: &[(RequestId, Position)]) {
        let Some(process) = &self.servers[at].process else { return };
        for (request, position) in positions {
            if let Some(Caller::Client(client, id)) =
                process.waiting.get(request).map(|it| it.caller)
            {
                for caller in process.merging.joined(*request).chain([(client, id)]) {
                    self.connections.place(caller, Some(*position));
                }
            }
        }
    }

    /// Delivers the outcome of a request. It is dropped if the request has already timed out.
    pub(super) fn answer(&mut self, at: usize, request: RequestId, outcome: Outcome) {
        let Some(process) = &mut self.servers[at].process else { return };
        if let Some(change) = process.changes.remove(&request) {
            return self.finish_change(at, change, &outcome);
        }
        let blocked = process.blocked.remove(&request).map(|blocked| blocked.waiting);
        let is_blocking = blocked.is_some();
        if let Some(waiting) = blocked.or_else(|| process.waiting.remove(&request)) {
            if let Caller::Job(job) = waiting.caller
                && let Some(follower) = job.peer().filter(|_| is_blocking)
            {
                self.check_remote_pop(at, follower, &outcome);
            }
            self.answered(at, request, &waiting, outcome);
        }
    }

    fn answered(&mut self, at: usize, request: RequestId, waiting: &Waiting, outcome: Outcome) {
        if let Ok(replies) = &outcome {
            let process = self.servers[at].process.as_ref();
            // A read barrier has no replies, and passes at any level.
            if let Some(level) = process.map(|it| it.replica.keyspace().cluster().level)
                && level < FeatureLevel::PREVIOUS
                && !replies.is_empty()
            {
                violation!("feature level", "{} serves a client at level {level}", self.names[at]);
            }
            let applied = process.map_or(0, |process| process.replica.applied());
            if waiting.late == Error::Unknown {
                self.checks.logs.acknowledges(self.names[at], applied);
            } else {
                check_read_index(self.names[at], waiting.committed, applied);
            }
        }
        match waiting.caller {
            Caller::Client(client, id) => self.answer_client(at, request, (client, id), outcome),
            Caller::Job(job) => {
                let Process { forwarding, replica, .. } =
                    self.servers[at].process.as_mut().unwrap();
                forwarding.as_mut().unwrap().router.complete(job, outcome, replica);
            }
        }
    }

    pub(super) fn answer_client(
        &mut self,
        at: usize,
        request: RequestId,
        caller: (usize, u64),
        outcome: Outcome,
    ) {
        let Process { merging, departures, .. } = self.servers[at].process.as_mut().unwrap();
        let departed = departures.take(request);
        let recipients =
            merging.submitted.remove(&request).unwrap_or_else(|| vec![(request, caller)]);
        let mut outcome = MergedOutcome::without(outcome, recipients.len(), &departed);
        for (request, (client, id)) in recipients {
            let sender = self.checks.replies.answers((at, self.servers[at].life, request.0));
            assert!(sender as usize == client, "replies: to the wrong client");
            self.reply(at, client, id, Some(outcome.take_next()));
        }
    }

    /// Sends a client its reply; `None` is a broken connection.
    pub(crate) fn reply(&mut self, at: usize, client: usize, id: u64, reply: Option<Outcome>) {
        if !self.proxies.as_mut().is_some_and(|it| it.complete(client, reply.as_ref()))
            && !self.connections.complete((client, id), reply.as_ref())
            && let Some(time) = self.network.route_client(self.now, at)
        {
            self.at(time, Event::Reply(client, id, reply));
        }
    }

    /// Checks after a turn that no client stays blocked while its data is available. `begun` lists
    /// the requests that blocked in this turn.
    pub(super) fn look_at_waiting(&mut self, at: usize, begun: &[RequestId]) {
        let election_timeout =
            self.tick_period(at) * u64::from(self.plan.options.election_ticks.start);
        let Some(process) = &mut self.servers[at].process else { return };
        for request in begun {
            if let Some(blocked) = process.blocked.get_mut(request) {
                blocked.liveness = Some(Liveness::default());
                if let Caller::Job(job) = blocked.waiting.caller
                    && let Some(call) = process.replica.blocked_call(*request)
                {
                    process.forwarding.as_mut().unwrap().router.blocked(job, call);
                }
            }
        }
        if process.blocked.is_empty()
            || process.replica.is_running_scripts()
            || !process.replica.can_snapshot()
            || process.replica.halted_at().is_some()
        {
            return;
        }
        let raft = process.replica.raft();
        let leads = raft.role() == Role::Leader;
        let (applied, last) = (process.replica.applied(), process.replica.status().last.index);
        let view = process.replica.view();
        let is_remote =
            |it: &Blocked| matches!(it.waiting.caller, Caller::Job(job) if job.peer().is_some());
        // A wake-up of a follower's client reserves its element for up to an election timeout.
        let has_remote = process.blocked.values().any(is_remote);
        let round_time = if has_remote { election_timeout } else { 0 };
        for blocked in process.blocked.values_mut() {
            let Some(liveness) = &mut blocked.liveness else { continue };
            let keys = blocked.keys.iter().filter(|_| leads && !view.cluster().is_closed());
            let there = keys.filter_map(|key| queues::there_is(&view, key)).collect();
            liveness.sees(there, applied, last, (self.now, round_time));
        }
    }
}
