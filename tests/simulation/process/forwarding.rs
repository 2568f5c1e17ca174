//! Forward mode in a simulated process: performs the I/O of its `Router`, and checks that clients
//! see no error before their deadline.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftkv_replica::limits::Limits;
use raftkv_replica::router::{Output, Router, ToFollower, ToLeader, Withdrawal};
use raftkv_replica::{Outcome, Replica, RequestId};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::reply_codec;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Index, NodeId};

use super::serving::Caller;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::plan::SECOND;
use crate::workers::queues::elements_in;
use crate::world::{ServerEvent, World};

const DEADLINE: u64 = 10 * SECOND;
const OVERLOADED: Error = Error::Unavailable(Unavailable::Overloaded);

/// A router and the requests of its clients.
pub(super) struct Forwarding {
    pub(super) router: Router,
    requests: BTreeMap<RequestId, Routed>,
    ticks: u64,
    /// When the last request of each follower arrived.
    last_requests: BTreeMap<NodeId, u64>,
}

struct Routed {
    /// The client, and its number for the request.
    caller: (usize, u64),
    is_blocking: bool,
    /// The tick before which a failover must not cause an error.
    protected_until: u64,
    /// The time of its arrival, and this node's commit index at that time.
    arrived_at: u64,
    committed: Index,
}

impl Forwarding {
    pub(super) fn new(session: u64, replica: &Replica, limits: Limits, is_listening: bool) -> Self {
        let mut router = Router::new(session, replica, limits);
        router.set_listening(is_listening);
        Self { router, requests: BTreeMap::new(), ticks: 0, last_requests: BTreeMap::new() }
    }

    pub(super) fn withdraw(&mut self, request: RequestId, withdrawal: &Withdrawal) {
        if *withdrawal == Withdrawal::Whole {
            self.requests.get_mut(&request).unwrap().protected_until = 0;
        }
        self.router.withdraw(request, withdrawal);
    }

    pub(super) fn callers(&self) -> impl Iterator<Item = (usize, u64)> {
        self.requests.values().map(|routed| routed.caller)
    }
}

impl World {
    /// Shows an event to the router. Returns it if the rest of the process must handle it too.
    pub(super) fn route_event(&mut self, at: usize, event: ServerEvent) -> Option<ServerEvent> {
        if let ServerEvent::Leave { client, id } = event {
            let departures = &mut self.servers[at].process.as_mut()?.departures;
            if let Some(delay) = departures.late_ends.remove(&(client, id)) {
                self.notify(at, delay, event);
                return None;
            }
            self.withdraw(at, (client, id));
        }
        let process = self.servers[at].process.as_mut()?;
        let Some(Forwarding { router, requests, ticks, last_requests }) = &mut process.forwarding
        else {
            return Some(event);
        };
        let replica = &mut process.replica;
        if let Some(paused_ms) = process.departures.unreported_pause_ms.take() {
            router.note_pause(paused_ms);
        }
        match &event {
            ServerEvent::Tick => {
                *ticks += 1;
                router.tick(replica);
            }
            ServerEvent::Unreachable(peer) => router.report_unreachable(self.names[*peer]),
            ServerEvent::StreamEnded(peer) => {
                router.report_stream_ended(self.names[*peer], replica)
            }
            _ => {}
        }
        match event {
            ServerEvent::ToLeader(from, frame) => {
                if matches!(frame.message, ToLeader::Execute { .. } | ToLeader::Block { .. }) {
                    last_requests.insert(self.names[from], self.now);
                }
                router.handle_from_follower(self.names[from], *frame, replica);
            }
            ServerEvent::ToFollower(from, frame) => {
                router.handle_from_leader(self.names[from], *frame);
            }
            ServerEvent::StopWaiting(request) => router.cancel(request),
            ServerEvent::Leave { client, id } => {
                let is_theirs = |it: &Routed| it.is_blocking && it.caller == (client, id);
                if let Some((request, routed)) = requests.iter_mut().find(|it| is_theirs(it.1)) {
                    routed.protected_until = 0;
                    router.abandon(*request);
                }
            }
            event => return Some(event),
        }
        None
    }

    /// Hands a client's request to the router.
    pub(super) fn route(
        &mut self,
        at: usize,
        request: RequestId,
        caller: (usize, u64),
        batch: Batch,
        call: Option<BlockedCall>,
    ) {
        let process = self.servers[at].process.as_mut().unwrap();
        let Forwarding { router, requests, ticks, .. } = process.forwarding.as_mut().unwrap();
        let replica = &mut process.replica;
        // A wiped node draws its IDs at index 0 until it has a snapshot again. The full
        // deduplication table of an old cluster cannot prove that such a write has not run.
        let can_retry =
            !batch.has_writes() || replica.raft().committed() >= self.plan.log_start().index;
        // A batch that follows another on its connection may fail at that predecessor's deadline.
        // A proxy's request has an ID already, and is unknown as soon as the proxy has fenced it.
        let has_id = call.as_ref().map_or(batch.dedup_id(), |call| call.dedup_id).is_some();
        let is_protected = can_retry && batch.predecessor().is_none() && !has_id;
        let protected_until = if is_protected { *ticks + DEADLINE / self.plan.tick } else { 0 };
        let (arrived_at, committed) = (self.now, replica.raft().committed());
        let is_blocking = call.is_some();
        let routed = Routed { caller, is_blocking, protected_until, arrived_at, committed };
        requests.insert(request, routed);
        match call {
            Some(call) => router.block(request, call, 0, replica),
            None => router.submit(request, batch, replica),
        }
        for caller in process.merging.joined(request).chain([caller]) {
            self.connections.place(caller, router.position(request));
        }
    }

    /// Checks the outcome of a blocking command that a follower has forwarded. As far as the leader
    /// knows, the follower may have stopped right after its last request.
    pub(super) fn check_remote_pop(&self, at: usize, follower: NodeId, outcome: &Outcome) {
        let forwarding = self.servers[at].process.as_ref().unwrap().forwarding.as_ref().unwrap();
        // The pop may be proposed a few ticks after that request.
        let gone_at = forwarding.last_requests[&follower] + 4 * self.tick_period(at);
        for element in elements_in(outcome.as_deref().unwrap_or_default()) {
            self.checks.queues.popped_for_remote(&element, gone_at);
        }
    }

    /// Advances the router after a turn.
    pub(super) fn advance_router(&mut self, at: usize) {
        let Some(process) = &mut self.servers[at].process else { return };
        let Some(forwarding) = &mut process.forwarding else { return };
        forwarding.router.advance(&mut process.replica);
        if forwarding.router.has_output() {
            self.notify(at, 0, ServerEvent::Wake);
        }
    }

    /// Performs the router's output.
    pub(super) fn drain_router(&mut self, at: usize) {
        let is_retry = |id: Option<DedupId>| u64::from(id.is_some_and(|id| id.attempt > 0));
        while let Some(process) = &mut self.servers[at].process
            && let Some(forwarding) = &mut process.forwarding
            && let Some(output) = forwarding.router.next_output()
        {
            let text = || format!("{} routes {:.200}", self.names[at], format!("{output:?}"));
            self.trace.note(self.now, &[12, at as u64], text);
            match output {
                Output::Reply(request, outcome) => self.answer_routed(at, request, outcome),
                Output::Blocked(_) | Output::Progress(_) => {}
                Output::ToLeader(to, mut frame) => {
                    if let ToLeader::Execute { tag, batch, .. } = &mut frame.message {
                        self.check_attempt(at, tag.request, batch);
                        *batch = Arc::new(Batch::from_wire(&batch.to_wire()).unwrap());
                    }
                    self.transmit(at, self.position(to), ServerEvent::ToLeader(at, frame.into()));
                }
                Output::ToFollower(to, mut frame) => {
                    if let ToFollower::Response { outcome: Ok(replies), .. } = &mut frame.message {
                        *replies =
                            reply_codec::decode(&reply_codec::encode(replies).into()).unwrap();
                    }
                    if self.small_tables.is_some()
                        && matches!(
                            frame.message,
                            ToFollower::Response { outcome: Err(OVERLOADED), .. }
                        )
                    {
                        self.count(Case::JobsOverflow);
                    }
                    self.transmit(at, self.position(to), ServerEvent::ToFollower(at, frame.into()));
                }
                Output::Execute { job, batch, .. } => {
                    self.coverage.retried_writes += is_retry(batch.dedup_id());
                    let request = process.next_request();
                    if job.peer().is_none() {
                        self.check_attempt(at, job.request(), &batch);
                    }
                    self.add_sessions(at, is_retry(batch.dedup_id()) > 0);
                    self.flood_proxy_sessions(at, batch.dedup_id());
                    self.submit(at, request, Caller::Job(job), batch, None);
                }
                Output::Block { job, call, .. } => {
                    self.coverage.retried_pops += is_retry(call.dedup_id);
                    let request = process.next_request();
                    self.submit(at, request, Caller::Job(job), Batch::attempt(&call), Some(call));
                }
                Output::Unblock(job) => {
                    process.unblock(Caller::Job(job));
                    if let Some(request) = process.request_of(Caller::Job(job)) {
                        self.withdraw_write(at, request);
                    }
                }
            }
        }
    }

    fn answer_routed(&mut self, at: usize, request: RequestId, outcome: Outcome) {
        let forwarding = self.servers[at].process.as_mut().unwrap().forwarding.as_mut().unwrap();
        let routed = forwarding.requests.remove(&request).expect("replies: answered twice");
        let is_protected = forwarding.ticks < routed.protected_until;
        let is_refused_by_router = self.small_tables.is_some() && routed.arrived_at == self.now;
        match &outcome {
            Err(Error::Unknown) if is_protected && self.may_forget(routed.committed) => {
                self.count(Case::SessionsOverflow)
            }
            Err(Error::Unknown) if self.checks.dropped_effects.last > routed.committed => {}
            Err(error @ (Error::Unknown | Error::NoLeader | Error::NotLeader { .. }))
                if is_protected =>
            {
                violation!("failover", "{} answers '{error}' before the deadline", self.names[at]);
            }
            // Count only protected requests: a batch that follows another may just be repeating its
            // predecessor's error.
            Err(OVERLOADED) if is_refused_by_router && is_protected => {
                self.count(Case::SlotsOverflow)
            }
            Err(Error::Unavailable(Unavailable::Busy)) if is_refused_by_router => {
                self.count(Case::FailuresOverflow)
            }
            _ => {}
        }
        self.answer_client(at, request, routed.caller, outcome);
    }
}
