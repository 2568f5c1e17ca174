//! Client requests in a simulated process: passes them to the node's request path, and checks the
//! replica's outcomes and its blocked clients.

use std::rc::Rc;
use std::time::Duration;

use raftkv_raft::Role;
use raftkv_replica::requests::{self, Arrival, Ticket};
use raftkv_replica::router::{JobId, Work};
use raftkv_replica::{Outcome, RequestId};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::types::{Index, NodeId};

use super::Process;
use super::forwarding::DEADLINE;
use super::host::{Caller, CallerId};
use crate::check::blocked::Liveness;
use crate::check::logs::reads::check_read_index;
use crate::check::violation;
use crate::plan::{MS, SECOND};
use crate::requests::Request;
use crate::workers::queues;
use crate::world::{Event, ServerEvent, World};

/// The server-side timeout of a request, in redirect mode.
const REQUEST_DEADLINE: u64 = 5 * SECOND;
/// The cap on the timeout of a blocking command, including one that would block forever.
const WAIT_MAX: u64 = 3 * SECOND;

/// A request or an attempt that the replica has, as the checks see it.
pub(super) struct Submitted {
    job: Option<JobId>,
    is_write: bool,
    commands: usize,
    /// The index that a read must reflect.
    committed: Index,
    /// The queue keys on which a blocking command waits. Any data in them is available to it.
    keys: Option<Vec<Vec<u8>>>,
    /// The liveness check, which starts when the first attempt has found no data.
    liveness: Option<Liveness>,
}

impl Submitted {
    pub(super) fn of(request: &requests::Request<Caller>) -> Self {
        let (is_write, commands, keys) = match request.work().unwrap() {
            Work::Batch(batch) => (batch.has_writes(), batch.len(), None),
            Work::Blocking(it, _) => (it.call.spec.is_write(), 1, Some(queues::keys_of(&it.call))),
        };
        Self { job: request.job(), is_write, commands, committed: 0, keys, liveness: None }
    }

    fn follower(&self) -> Option<NodeId> {
        self.job?.peer()
    }
}

impl Process {
    pub(crate) fn next_request(&mut self) -> RequestId {
        self.requests.next_id()
    }

    /// Returns the client and the request number of each unanswered request, as the process ends.
    pub(crate) fn who_waits(&mut self) -> Vec<CallerId> {
        let queued = self.merging.take_all();
        let first = self.requests.all().flat_map(|request| request.clients().first());
        let merged = self.requests.all().flat_map(|request| request.clients().iter().skip(1));
        let queued = queued.iter().flat_map(|request| request.clients());
        first.chain(queued).chain(merged).map(|caller| caller.id).collect()
    }

    /// Returns whether any blocking command is pending.
    pub(crate) fn has_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    fn blocked_caller(&self, id: CallerId) -> Option<&Caller> {
        let blocking = self.requests.all().filter(|request| request.is_blocking());
        blocking.flat_map(|request| request.clients()).find(|caller| caller.id == id)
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
        let caller = Caller {
            id: (client, id),
            key,
            is_batched_write: call.is_none() && batch.has_writes(),
            is_closed: false.into(),
            routed: None,
            sockets: Rc::clone(&process.sockets),
        };
        let (Some(call), Some(timeout_ms)) = (call, timeout_ms) else {
            return match self.plan.mechanisms.merge_window {
                Some(window) => self.queue_batch(at, batch, caller, window),
                None => self.start_request(at, requests::Request::of_batch(batch, caller)),
            };
        };
        self.start_request(at, requests::Request::of_blocking((call, 0), key.0, false, caller));
        if self.servers[at].process.as_ref().unwrap().blocked_caller((client, id)).is_some() {
            let timeout = if timeout_ms == 0 { WAIT_MAX } else { timeout_ms.saturating_mul(MS) };
            self.notify(at, timeout.min(WAIT_MAX), ServerEvent::StopWaiting(key));
        }
    }

    /// Passes a request to the stage after group commit.
    pub(super) fn start_request(&mut self, at: usize, mut request: Box<requests::Request<Caller>>) {
        request.next_at.get_or_insert(Duration::ZERO);
        self.note_routed(at, &mut request);
        self.run_requests(at, |requests, host| requests.accept(Arrival::Request(request), host));
    }

    /// Ends the wait of a blocking command.
    pub(super) fn stop_waiting(&mut self, at: usize, key: RequestId) {
        let cancel = Arrival::Cancel(Ticket::Client(key.0));
        self.run_requests(at, |requests, host| requests.accept(cancel, host));
    }

    /// Cancels the blocking command of a client that has disconnected.
    pub(super) fn unblock(&mut self, at: usize, id: CallerId) {
        if let Some(caller) = self.servers[at].process.as_ref().unwrap().blocked_caller(id) {
            caller.is_closed.set(true);
            self.stop_waiting(at, caller.key);
        }
    }

    /// Advances the time of the request path. It fails the requests that have timed out.
    pub(super) fn tick_requests(&mut self, at: usize) {
        let now = self.uptime(at);
        let Some(process) = &mut self.servers[at].process else { return };
        process.note_capacity(now);
        process.forwarding.iter_mut().for_each(|forwarding| forwarding.ticks += 1);
        let timeout = if process.forwarding.is_some() { DEADLINE } else { REQUEST_DEADLINE };
        self.call_requests(at, |requests, host| {
            requests.tick(Duration::from_micros(timeout), host)
        });
    }

    pub(super) fn note_submitted(&mut self, at: usize, id: RequestId, mut submitted: Submitted) {
        if let Some(job) = submitted.job.filter(|job| job.peer().is_none()) {
            self.check_attempt(at, job.request(), submitted.commands);
        }
        let process = self.servers[at].process.as_mut().unwrap();
        // A follower is not told of a commit until a leader has applied it.
        submitted.committed = match process.replica.raft().role() {
            Role::Leader => self.checks.logs.committed(),
            _ => self.checks.highest_applied,
        };
        if submitted.keys.is_some() {
            process.blocked.insert(id, submitted);
            return;
        } else if submitted.is_write {
            process.check_admitted(id);
        }
        process.waiting.insert(id, submitted);
    }

    /// Checks the replica's outcome of a request, and passes it on.
    pub(super) fn answer(&mut self, at: usize, request: RequestId, outcome: Outcome) {
        let Some(process) = &mut self.servers[at].process else { return };
        if let Some(change) = process.changes.remove(&request) {
            return self.finish_change(at, change, &outcome);
        }
        let submitted = process.blocked.remove(&request);
        let Some(submitted) = submitted.or_else(|| process.waiting.remove(&request)) else {
            return;
        };
        let (level, applied) =
            (process.replica.keyspace().cluster().level, process.replica.applied());
        if let Some(follower) = submitted.follower().filter(|_| submitted.keys.is_some()) {
            self.check_remote_pop(at, follower, &outcome);
        }
        if let Ok(replies) = &outcome {
            // A read barrier has no replies, and passes at any level.
            if level < FeatureLevel::PREVIOUS && !replies.is_empty() {
                violation!("feature level", "{} serves a client at level {level}", self.names[at]);
            }
            if submitted.is_write {
                self.checks.logs.acknowledges(self.names[at], applied);
            } else {
                check_read_index(self.names[at], submitted.committed, applied);
            }
        }
        self.run_requests(at, |requests, host| requests.complete(request, outcome, host));
    }

    pub(super) fn answer_clients(
        &mut self,
        at: usize,
        mut request: Box<requests::Request<Caller>>,
        outcome: Outcome,
    ) {
        self.check_routed(at, request.clients(), &outcome);
        request.reply(outcome, |Caller { id: (client, id), key, .. }, outcome| {
            let sender = self.checks.replies.answers((at, self.servers[at].life, key.0));
            assert!(sender as usize == client, "replies: to the wrong client");
            self.reply(at, client, id, Some(outcome));
        });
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
            }
            process.requests.note_blocked(*request, &process.replica);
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
        // A wake-up of a follower's client reserves its element for up to an election timeout.
        let has_remote = process.blocked.values().any(|it| it.follower().is_some());
        let round_time = if has_remote { election_timeout } else { 0 };
        for blocked in process.blocked.values_mut() {
            let Some(liveness) = &mut blocked.liveness else { continue };
            let keys =
                blocked.keys.iter().flatten().filter(|_| leads && !view.cluster().is_closed());
            let there = keys.filter_map(|key| queues::there_is(&view, key)).collect();
            liveness.sees(there, applied, last, (self.now, round_time));
        }
    }
}
