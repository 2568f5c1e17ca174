//! Forward mode in a simulated process: performs the I/O of its `Router`, and checks that clients
//! see no error before their deadline.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftkv_replica::Outcome;
use raftkv_replica::requests::{Client, Request};
use raftkv_replica::router::{Output, ToFollower, ToLeader, Work};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::reply_codec;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Index, NodeId};

use super::host::Caller;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::plan::SECOND;
use crate::proxy::FIRST_STREAM;
use crate::workers::queues::elements_in;
use crate::world::{ServerEvent, World};

pub(super) const DEADLINE: u64 = 10 * SECOND;
const OVERLOADED: Error = Error::Unavailable(Unavailable::Overloaded);

/// What the checks know of a process in forward mode.
#[derive(Default)]
pub(super) struct Forwarding {
    pub(super) ticks: u64,
    /// When the last request of each follower arrived.
    last_requests: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Routed {
    /// The tick before which a failover must not cause an error.
    protected_until: u64,
    /// The time of its arrival, and this node's commit index at that time.
    arrived_at: u64,
    committed: Index,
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
        self.report_pause(at);
        let process = self.servers[at].process.as_mut()?;
        let Some(forwarding) = &mut process.forwarding else { return Some(event) };
        let (router, replica) = (&mut process.requests.router, &mut process.replica);
        match event {
            ServerEvent::Unreachable(peer) => router.report_unreachable(self.names[peer]),
            ServerEvent::StreamEnded(peer) => router.report_stream_ended(self.names[peer], replica),
            ServerEvent::ToLeader(from, frame) => {
                if matches!(frame.message, ToLeader::Execute { .. } | ToLeader::Block { .. }) {
                    forwarding.last_requests.insert(self.names[from], self.now);
                }
                router.handle_from_follower(self.names[from], *frame, replica);
                return None;
            }
            ServerEvent::ToFollower(from, frame) => {
                router.handle_from_leader(self.names[from], *frame);
                return None;
            }
            _ => {}
        }
        Some(event)
    }

    /// Prepares the checks for a client's request that is about to be routed.
    pub(super) fn note_routed(&mut self, at: usize, request: &mut Request<Caller>) {
        let process = self.servers[at].process.as_mut().unwrap();
        let Some(forwarding) = process.forwarding.as_ref().filter(|_| request.job().is_none())
        else {
            return;
        };
        let (is_write, follows, dedup_id) = match request.work().unwrap() {
            Work::Batch(it) => (it.has_writes(), it.predecessor().is_some(), it.dedup_id()),
            Work::Blocking(it, _) => (it.call.spec.is_write(), false, it.dedup_id),
        };
        // A wiped node draws its IDs at index 0 until it has a snapshot again. The full
        // deduplication table of an old cluster cannot prove that such a write has not run.
        let committed = process.replica.raft().committed();
        let can_retry = !is_write || committed >= self.plan.log_start().index;
        // A batch that follows another on its connection may fail at that predecessor's deadline.
        // A proxy's request has an ID already, and is unknown as soon as the proxy has fenced it.
        // In a merged batch that ID belongs to its command, and not to the batch.
        let is_proxied = request.clients_mut().iter().any(|caller| caller.id.0 >= FIRST_STREAM);
        let has_id = dedup_id.is_some() || is_write && is_proxied;
        let is_protected = can_retry && !follows && !has_id;
        let deadline = forwarding.ticks + DEADLINE / self.plan.tick;
        let protected_until = if is_protected { deadline } else { 0 };
        let routed = Routed { protected_until, arrived_at: self.now, committed };
        request.clients_mut().iter_mut().for_each(|caller| caller.routed = Some(routed));
        if !request.is_blocking() {
            if is_write {
                self.forget_shortened_pauses(at);
            }
            self.add_sessions(at, false);
            self.flood_proxy_sessions(at, dedup_id);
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
        let process = self.servers[at].process.as_mut();
        let Some(process) = process.filter(|it| it.forwarding.is_some()) else { return };
        process.requests.router.advance(&mut process.replica);
        if process.requests.router.has_output() {
            self.notify(at, 0, ServerEvent::Wake);
        }
    }

    /// Performs the router's output.
    pub(super) fn drain_router(&mut self, at: usize) {
        while let Some(process) = &self.servers[at].process
            && let Some(output) = process.requests.router.peek_output()
        {
            let text = || format!("{} routes {:.200}", self.names[at], format!("{output:?}"));
            self.trace.note(self.now, &[12, at as u64], text);
            match output {
                Output::Job(_, Work::Batch(batch)) => {
                    let dedup_id = batch.dedup_id();
                    let is_retry = dedup_id.is_some_and(|id| id.attempt > 0);
                    self.coverage.retried_writes += u64::from(is_retry);
                    self.add_sessions(at, is_retry);
                    self.flood_proxy_sessions(at, dedup_id);
                }
                Output::Job(_, Work::Blocking(call, _)) => {
                    let is_retry = call.dedup_id.is_some_and(|id| id.attempt > 0);
                    self.coverage.retried_pops += u64::from(is_retry);
                }
                _ => {}
            }
            self.run_requests(at, |requests, host| requests.follow_router(host));
        }
    }

    /// Encodes and decodes a frame of the router, and sends it.
    pub(super) fn send_frame(&mut self, at: usize, output: Output) {
        match output {
            Output::ToLeader(to, mut frame) => {
                if let ToLeader::Execute { tag, batch, .. } = &mut frame.message {
                    self.check_attempt(at, tag.request, batch.len());
                    *batch = Arc::new(Batch::from_wire(&batch.to_wire()).unwrap());
                }
                self.transmit(at, self.position(to), ServerEvent::ToLeader(at, frame.into()));
            }
            Output::ToFollower(to, mut frame) => {
                if let ToFollower::Response { outcome, .. } = &mut frame.message {
                    if let Ok(replies) = outcome {
                        *replies =
                            reply_codec::decode(&reply_codec::encode(replies).into()).unwrap();
                    } else if self.small_tables.is_some() && *outcome == Err(OVERLOADED) {
                        self.count(Case::JobsOverflow);
                    }
                }
                self.transmit(at, self.position(to), ServerEvent::ToFollower(at, frame.into()));
            }
            _ => {}
        }
    }

    /// Checks the outcome of a request in forward mode, unless all its clients have left.
    pub(super) fn check_routed(&mut self, at: usize, callers: &[Caller], outcome: &Outcome) {
        let mut present = callers.iter().filter(|it| !it.is_withdrawn() && !it.is_closed());
        let Some(routed) = present.find_map(|caller| caller.routed) else { return };
        let forwarding = self.servers[at].process.as_ref().unwrap().forwarding.as_ref().unwrap();
        let is_protected = forwarding.ticks < routed.protected_until;
        let is_refused_by_router = self.small_tables.is_some() && routed.arrived_at == self.now;
        match outcome {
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
    }
}
