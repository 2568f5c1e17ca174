//! The request path: takes each request from group commit to the replica, and its outcome back.
//!
//! ```text
//! RESP, HTTP, proxies ─┐                            ┌──► the leader, on a follower
//!                      ├─► group commit ─► memory ─►┤
//! followers' requests ─┘                            └──► capacity ──► replica
//! ```
//!
//! `Requests::start` is that path. All requests take it, however they have arrived. Each is one
//! [`Request`] in one table until it is answered, and the queues of the stages hold only its ID.
//!
//! Like the replica, this module is deterministic. Its [`Host`], which is the node or the
//! simulator, tells it the time and the state of the disk, and performs its output.
//!
//! | Module | Job |
//! |---|---|
//! | `request`, `table` | The record of a request, and all unanswered requests |
//! | `group_commit` | Decides which requests share a sync, and merges single commands |
//! | `memory_queue`, `admission` | The waits for working memory, and for the disk |
//! | `merged` | Splits the outcome of a merged batch among its clients |
//! | `host` | The interface to the process |

mod admission;
mod group_commit;
mod host;
mod memory_queue;
mod merged;
mod request;
mod table;

use core::time::Duration;
use std::sync::Arc;

use raftkv_raft::Role;
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::keyspace::memory::WorkingMemory;
use raftkv_storage::outcome::{Error, Unavailable};

use crate::router::{LONG_PAUSE_MS, Output, Router, WITHDRAWN, Withdrawal, Work};
use crate::state_machine::{Input, Outcome, Replica, RequestId};
use admission::{Admission, Verdict};
use memory_queue::MemoryQueue;
use request::Stage;
use table::Table;

pub use group_commit::GroupCommit;
pub use host::{Capacity, Event, Host};
pub use request::{Arrival, BatchId, Client, Permit, Request, Ticket, timeout_error};

/// The maximum of postponed writes retried per iteration: more than usually arrive in one, so that
/// the queue drains.
const RETRIES_MAX: usize = 4096;
/// On a healthy node, the table is searched for clients that have left only while a request has
/// waited this long.
const WITHDRAWAL_AGE: Duration = Duration::from_millis(30);

/// All requests that have passed group commit, and that are not answered.
#[derive(Debug)]
pub struct Requests<C: Client> {
    /// The host passes it the frames and the failures of the streams between nodes.
    pub router: Router,
    /// Whether the node is in forward mode.
    routes_all: bool,
    table: Table<C>,
    memory: MemoryQueue<C::Time>,
    admission: Admission<C::Time>,
}

/// The way to the replica.
impl<C: Client> Requests<C> {
    pub fn new(router: Router, routes_all: bool, budget: Arc<WorkingMemory>, now: C::Time) -> Self {
        let (memory, admission) = (MemoryQueue::new(budget, now), Admission::new(now));
        Self { router, routes_all, table: Table::default(), memory, admission }
    }

    /// Takes what group commit has released.
    pub fn accept(&mut self, arrival: Arrival<C>, host: &mut impl Host<C>) {
        let mut request = match arrival {
            Arrival::Request(request) => request,
            Arrival::Cancel(ticket) => return self.cancel(ticket, host),
        };
        let Some(parts) = request.unmerge(host.replica()) else {
            let id = self.next_id();
            return self.start(id, request, host);
        };
        host.release(request.batch);
        for part in parts {
            let id = self.next_id();
            self.start(id, part, host);
        }
    }

    /// Takes a request as far as it can go now. One that has had to wait continues here too.
    fn start(&mut self, id: RequestId, mut request: Box<Request<C>>, host: &mut impl Host<C>) {
        // A write whose client has left never starts.
        if request.remove_departed(&self.router) {
            return self.end(id, request, Err(WITHDRAWN), host);
        }
        // A request with large replies reserves their memory first.
        if request.stage < Stage::AwaitsMemory && !self.memory.admit(id, &mut request, host) {
            return self.table.insert(id, request, Stage::AwaitsMemory, host.now());
        }
        // A follower sends a write to the leader. The leader's router only gives it an ID and keeps
        // a copy, so that it can be repeated after a failover.
        if self.needs_router(&request, host) && !self.route(id, &mut request, host) {
            return self.table.insert(id, request, Stage::Routed, host.now());
        }
        // A write waits while the disk has a backlog, and is refused if waiting cannot help.
        match self.admit(id, &request, host) {
            Verdict::Wait => self.table.insert(id, request, Stage::AwaitsCapacity, host.now()),
            Verdict::Refuse(reason) => self.end(id, request, Err(Error::Unavailable(reason)), host),
            // The replica logs, commits and applies it. The outcome arrives in `complete`.
            Verdict::Start => self.submit(id, request, host),
        }
    }

    fn needs_router(&self, request: &Request<C>, host: &mut impl Host<C>) -> bool {
        match &request.work {
            // An attempt is never routed again.
            _ if request.job.is_some() => false,
            Some(Work::Batch(batch)) => {
                (self.routes_all && !batch.is_local() || batch.is_forwardable())
                    && request.stage < Stage::Routed
                    // Any replica refuses a larger write by itself.
                    && (!batch.has_writes() || batch.size() <= self.router.limits().entry_bytes())
            }
            // After a pause, the router holds a blocking command and reports it as blocked, so that
            // the end of its client's input cancels it.
            _ => self.routes_all || request.is_routed || self.holds_writes(host.replica()),
        }
    }

    /// Hands a request to the router. Returns whether its first attempt runs on this node, now.
    fn route(&mut self, id: RequestId, request: &mut Request<C>, host: &mut impl Host<C>) -> bool {
        let mut work = request.work.take().expect("the request has not started");
        let is_shortened = match &mut work {
            Work::Batch(batch) => host.replica().keyspace().shorten_for_routing(batch),
            Work::Blocking(..) => false,
        };
        request.is_routed = true;
        let attempt = self.router.submit(id, work, host.replica());
        if let Some(position) = self.router.position(id).filter(|_| !is_shortened) {
            request.place(position);
        }
        attempt.map(|(job, work)| request.begin_attempt(job, work)).is_some()
    }

    fn admit(&mut self, id: RequestId, request: &Request<C>, host: &mut impl Host<C>) -> Verdict {
        if !request.is_write {
            return Verdict::Start;
        }
        let capacity = match host.capacity() {
            Capacity::Available if self.holds_writes(host.replica()) => Capacity::Yielding,
            capacity => capacity,
        };
        if request.is_blocking() {
            return Verdict::for_blocking(capacity, || host.is_snapshot_overdue());
        }
        let is_retry = request.stage == Stage::AwaitsCapacity;
        let verdict = self.admission.admit(id, is_retry, capacity, host.now());
        match verdict {
            Verdict::Wait if !is_retry => host.observe(Event::Postponed(capacity)),
            Verdict::Refuse(reason) => host.observe(Event::Refused(reason)),
            _ => {}
        }
        verdict
    }

    /// Returns whether this node leads, and waits after a pause for clients that may have left.
    fn holds_writes(&self, replica: &Replica) -> bool {
        self.router.is_holding_writes() && replica.raft().role() == Role::Leader
    }

    fn submit(&mut self, id: RequestId, mut request: Box<Request<C>>, host: &mut impl Host<C>) {
        host.observe(Event::Submitted(id, &request));
        let replica = host.replica();
        let stage = Stage::Submitted { on_leader: replica.raft().role() == Role::Leader };
        match (request.work.take().expect("the request has not started"), request.job()) {
            (Work::Batch(batch), _) => _ = replica.submit(id, batch),
            (Work::Blocking(call, origin), None) => replica.block(id, *call, origin, None),
            (Work::Blocking(call, origin), Some(job)) => {
                self.router.start_blocking(job, id, *call, origin, replica);
            }
        }
        self.table.insert(id, request, stage, host.now());
    }

    /// Returns whether requests wait for memory or for capacity.
    pub fn has_waiting(&self) -> bool {
        self.memory.has_waiters() || self.has_postponed()
    }

    /// Returns whether writes wait for capacity.
    pub fn has_postponed(&self) -> bool {
        self.admission.has_postponed()
    }

    /// Starts the waiting requests for which there is capacity and memory now. Call it before each
    /// iteration while there are any, or the disk is full.
    pub fn resume(&mut self, host: &mut impl Host<C>) {
        self.admission.observe(host);
        for _ in 0..RETRIES_MAX {
            let Some(id) = self.admission.take_oldest() else { break };
            let request = self.table.remove(id).expect("a postponed write is in the table");
            self.start(id, request, host);
            if self.admission.is_oldest(id) {
                break;
            }
        }
        while let Some(id) = self.memory.next_ready(host.now()) {
            let request = self.table.remove(id).expect("a waiting request is in the table");
            let cancelled = request.ticket.as_deref().copied().filter(|_| request.is_cancelled);
            self.start(id, request, host);
            cancelled.into_iter().for_each(|ticket| self.cancel(ticket, host));
        }
    }
}

/// The host's access to the table.
impl<C: Client> Requests<C> {
    /// Registers an operator's request, and returns the ID under which to pass it to the replica.
    pub fn register(&mut self, client: C, now: C::Time) -> RequestId {
        let (id, stage) = (self.next_id(), Stage::Submitted { on_leader: false });
        self.table.insert(id, Request::of_operator(client), stage, now);
        id
    }

    pub fn next_id(&mut self) -> RequestId {
        self.table.next_id()
    }

    pub fn get(&self, id: RequestId) -> Option<&Request<C>> {
        self.table.get(id)
    }

    /// Returns all unanswered requests.
    pub fn all(&self) -> impl Iterator<Item = &Request<C>> {
        self.table.all().map(|(_, request)| &**request)
    }

    /// Sets whether replies from the leader wait for working memory. They get it first.
    pub fn yield_memory(&mut self, are_waiting: bool) {
        self.memory.yield_to_replies(are_waiting);
    }
}

/// The way back: the effects of the replica and of the router.
impl<C: Client> Requests<C> {
    /// Reports a batch's position in the execution order, so that its clients can send the next.
    pub fn place(&self, id: RequestId, position: Position) {
        self.table.get(id).filter(|it| !it.is_routed).into_iter().for_each(|it| it.place(position));
    }

    /// Reports that the first attempt of a blocking command has found nothing.
    pub fn note_blocked(&mut self, id: RequestId, replica: &Replica) {
        let Some(request) = self.table.get_mut(id) else { return };
        request.reservation = None;
        match (request.job(), replica.blocked_call(id)) {
            (Some(job), Some(call)) => self.router.blocked(job, call),
            (None, _) if !request.is_routed => request.notify_blocked(),
            _ => {}
        }
    }

    /// Takes the replica's outcome. It is dropped if the request has timed out.
    pub fn complete(&mut self, id: RequestId, outcome: Outcome, host: &mut impl Host<C>) {
        if let Some(request) = self.table.remove_submitted(id) {
            self.end(id, request, outcome, host);
        }
    }

    /// Takes out a request whose reads run on a worker thread. The worker answers its clients, or
    /// else passes the outcome of its [job](Request::job) to the router.
    pub fn offload(&mut self, id: RequestId, host: &mut impl Host<C>) -> Option<Box<Request<C>>> {
        let mut request = self.table.remove_submitted(id)?;
        if !request.is_routed {
            host.release(request.batch);
            return Some(request);
        }
        let attempt = request.take_attempt();
        self.table.insert(id, request, Stage::Routed, host.now());
        Some(attempt)
    }

    /// Answers a request, or passes an attempt's outcome to the router, which may retry it.
    fn end(
        &mut self,
        id: RequestId,
        mut request: Box<Request<C>>,
        outcome: Outcome,
        host: &mut impl Host<C>,
    ) {
        let Some(job) = request.job.take() else { return host.reply(request, outcome) };
        self.router.complete(*job, outcome, host.replica());
        host.observe(Event::FollowUp);
        if request.is_routed {
            request.work = None;
            self.table.insert(id, request, Stage::Routed, host.now());
        } else {
            host.release(request.batch);
        }
    }

    /// Removes a request from the table, and from the queue in which it waits.
    fn remove(&mut self, id: RequestId) -> Option<Box<Request<C>>> {
        let request = self.table.remove(id)?;
        match request.stage {
            Stage::AwaitsMemory => self.memory.forget(id),
            Stage::AwaitsCapacity => self.admission.forget(id),
            _ => {}
        }
        Some(request)
    }

    fn fail(&mut self, id: RequestId, error: Error, host: &mut impl Host<C>) {
        if let Some(request) = self.remove(id) {
            self.end(id, request, Err(error), host);
        }
    }

    /// Performs one effect of the router. Call it while the router has any.
    pub fn follow_router(&mut self, host: &mut impl Host<C>) {
        let Some(output) = self.router.next_output() else { return };
        match output {
            Output::Reply(id, outcome) => {
                let request = self.remove(id).expect("a routed request is in the table");
                host.reply(request, outcome);
            }
            Output::Blocked(id) => self.table.get_mut(id).into_iter().for_each(|request| {
                request.reservation = None;
                request.notify_blocked();
            }),
            // A follower's request shares group commit with those of this node's clients.
            Output::Job(job, work) if job.peer().is_some() => {
                host.enqueue(Arrival::Request(Request::of_job(job, work)));
            }
            Output::Unblock(job) if job.peer().is_some() => {
                host.enqueue(Arrival::Cancel(Ticket::Job(job)));
            }
            // A retry on this node has passed group commit, and has its memory.
            Output::Job(job, work) => {
                let (id, mut attempt) = (self.next_id(), Request::of_job(job, work));
                attempt.stage = Stage::Routed;
                self.start(id, attempt, host);
            }
            Output::Unblock(job) => self.cancel(Ticket::Job(job), host),
            Output::Progress(_) | Output::ToLeader(..) | Output::ToFollower(..) => {
                host.send(output)
            }
        }
    }
}

/// Requests that end early: withdrawal, timeouts and shutdown.
impl<C: Client> Requests<C> {
    /// Cancels a blocking command, or an attempt that the router no longer wants. An attempt that
    /// has started still gets its outcome.
    fn cancel(&mut self, ticket: Ticket, host: &mut impl Host<C>) {
        let Some((id, request)) = self.table.find(ticket) else { return };
        match (ticket, request.stage) {
            (_, Stage::AwaitsMemory) if request.is_blocking() => request.is_cancelled = true,
            (_, Stage::AwaitsMemory | Stage::AwaitsCapacity) => self.fail(id, WITHDRAWN, host),
            (Ticket::Client(_), _) if request.is_routed => match request.is_closed() {
                true => self.router.abandon(id),
                false => self.router.cancel(id),
            },
            _ => {
                host.observe(Event::FollowUp);
                host.replica().handle(Input::Unblock(id));
            }
        }
    }

    /// Withdraws the commands of the clients that have left, wherever they wait.
    ///
    /// A connection withdraws its newest batch first, and this pass begins with the oldest. So if
    /// it finds a batch withdrawn, it also finds the later ones, which must not run without it.
    pub fn withdraw(&mut self, host: &mut impl Host<C>) {
        let mut ended = Vec::new();
        for (&id, request) in self.table.batches_mut() {
            // The replica may still hold a batch, and the router may still send it.
            if request.is_routed || request.work.is_none() {
                let Some(withdrawal) = request.take_withdrawal() else { continue };
                match withdrawal {
                    _ if request.is_routed => self.router.withdraw(id, &withdrawal),
                    Withdrawal::Whole => host.replica().handle(Input::Unblock(id)),
                    Withdrawal::Commands(positions) => host.replica().remove_merged(id, &positions),
                }
            } else if request.remove_departed(&self.router) {
                ended.push(id);
            }
        }
        ended.into_iter().for_each(|id| self.fail(id, WITHDRAWN, host));
    }

    /// Reports that the process was paused, as [`Ticker::pause`](crate::event_loop::Ticker::pause)
    /// has found. Clients may have given up meanwhile, so writes then wait for a moment.
    pub fn note_pause(&mut self, length: Duration, host: &mut impl Host<C>) {
        let paused_ms = length.as_millis().try_into().unwrap_or(u64::MAX);
        self.router.note_pause(paused_ms);
        if paused_ms >= LONG_PAUSE_MS {
            host.observe(Event::LongPause(length));
        }
    }

    /// Reports how long the current iteration has taken so far. Ordinary work can take a while, so
    /// only a long time counts as a pause.
    pub fn note_stall(&mut self, length: Duration, host: &mut impl Host<C>) {
        if length >= Duration::from_millis(LONG_PAUSE_MS) {
            self.note_pause(length, host);
        }
    }

    /// Advances time by one Raft tick, and fails the requests that have waited for `timeout`. The
    /// entry of a write may still commit.
    pub fn tick(&mut self, timeout: Duration, host: &mut impl Host<C>) {
        let now = host.now();
        self.admission.observe(host);
        let (mut longest, mut late) = (None, Vec::new());
        for (&id, request) in self.table.batches_mut() {
            longest = longest.max(request.waited(now));
            late.extend(request.error_if_late(now, timeout).map(|error| (id, error)));
        }
        if longest.is_some_and(|it| it > WITHDRAWAL_AGE || self.router.is_disrupted()) {
            self.withdraw(host);
        }
        late.into_iter().for_each(|(id, error)| self.fail(id, error, host));
        while let Some(id) = self.memory.next_expired(&self.table, now, timeout) {
            self.fail(id, Error::Unavailable(Unavailable::Busy), host);
        }
        self.router.set_timeout_ms(timeout.as_millis().try_into().unwrap_or(u64::MAX));
        self.router.tick(host.replica());
    }

    /// Answers the waiting and the routed requests, at shutdown. A waiting request has not reached
    /// the log, so its client may repeat it.
    pub fn stop(&mut self, host: &mut impl Host<C>) {
        let waiting = self.table.all().filter(|(_, request)| request.work.is_some());
        for id in Vec::from_iter(waiting.map(|(id, _)| *id)) {
            self.fail(id, Error::Unavailable(Unavailable::Stopping), host);
        }
        self.router.stop();
        while let Some(output) = self.router.next_output() {
            if let Output::Reply(id, outcome) = output
                && let Some(request) = self.remove(id)
            {
                host.reply(request, outcome);
            }
        }
    }
}
