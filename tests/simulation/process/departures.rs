//! Clients that give up, in a simulated process in forward mode: tells the request path of them,
//! and checks that no attempt is made for them.
//!
//! That includes a client that has given up while the process was paused, although the process
//! reads its request first and learns only later that it has left.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv_replica::RequestId;
use raftkv_replica::requests::Client;
use raftkv_replica::router::LONG_PAUSE_MS;

use super::Process;
use super::host::{Caller, CallerId};
use crate::check::violation;
use crate::mechanisms::Case;
use crate::plan::MS;
use crate::world::{Event, ServerEvent, World};

/// As the number of a request, stands for all requests of a client.
pub(crate) const ALL_REQUESTS: u64 = u64::MAX;
/// How long after a pause the end of a connection may arrive.
const FIN_DELAY_MAX: u64 = 20 * MS;

/// A node that sleeps for up to this many ticks notices only the part of a pause after the sleep.
const UNNOTICED_TICKS_MAX: u64 = 22;

#[derive(Default)]
pub(crate) struct Departures {
    /// The clients that left during a pause, of which the process may not know yet, each with the
    /// planned end of that pause.
    left_in_pause: BTreeMap<CallerId, u64>,
    /// For each of them, how long after the pause the end of its connection arrives.
    pub(super) late_ends: BTreeMap<CallerId, u64>,
    /// The start and the end of the last pause, if that was long.
    pause: Option<(u64, u64)>,
    /// The length of a pause that the request path has not been told of.
    pub(super) unreported_pause: Option<u64>,
}

impl World {
    fn process_with_departures(&mut self, at: usize) -> Option<&mut Process> {
        self.servers[at].process.as_mut().filter(|_| self.plan.mechanisms.clients_leave)
    }

    pub(crate) fn note_pause(&mut self, at: usize, length: u64) {
        let (now, is_detected) = (self.now, self.plan.mechanisms.detects_pauses);
        let unnoticed = if is_detected { UNNOTICED_TICKS_MAX * self.tick_period(at) } else { 0 };
        if let Some(Process { departures, .. }) = self.process_with_departures(at) {
            if !is_detected {
                departures.unreported_pause = departures.unreported_pause.max(Some(length));
            }
            let is_long = length >= LONG_PAUSE_MS * MS + unnoticed;
            departures.pause = is_long.then_some((now, now + length));
        }
    }

    pub(super) fn report_pause(&mut self, at: usize) {
        let process = self.process_with_departures(at);
        if let Some(length) = process.and_then(|it| it.departures.unreported_pause.take()) {
            let length = Duration::from_micros(length);
            self.run_requests(at, |requests, host| requests.note_pause(length, host));
        }
    }

    /// Closes the connection of a client whose request has reached the server at `arrived_at`.
    pub(crate) fn close_connection(
        &mut self,
        at: usize,
        caller: CallerId,
        arrived_at: Option<u64>,
    ) {
        let Some(time) = self.network.route_client(self.now, at) else { return };
        let (life, resumes_at) = (self.servers[at].life, self.servers[at].paused_until);
        if let Some(Process { departures, .. }) = self.process_with_departures(at)
            && departures
                .pause
                .is_some_and(|(start, end)| Some(start) < arrived_at && end == resumes_at)
            && time < resumes_at
        {
            departures.left_in_pause.insert(caller, resumes_at);
            departures.late_ends.insert(caller, time % FIN_DELAY_MAX);
            self.count(Case::LeftInPause);
        }
        let (client, id) = caller;
        self.at(time, Event::Server(at, life, ServerEvent::Leave { client, id }));
    }

    /// If a pause is cut short, the events that it has deferred still arrive at its planned end.
    pub(super) fn forget_shortened_pauses(&mut self, at: usize) {
        let resumed_at = self.servers[at].paused_until;
        if let Some(process) = self.process_with_departures(at) {
            process.departures.left_in_pause.retain(|_, end| *end == resumed_at);
        }
    }

    /// Withdraws the writes of a client that has left.
    pub(super) fn withdraw(&mut self, at: usize, id: CallerId) {
        if self.process_with_departures(at).is_none() {
            return;
        }
        // The attempts that the router has made already are no violation.
        self.drain_router(at);
        let Some(Process { sockets, requests, .. }) = &self.servers[at].process else { return };
        sockets.left.borrow_mut().insert(id);
        let is_theirs = |it: &Caller| it.id.0 == id.0 && it.is_withdrawn();
        let theirs = requests.all().filter(|request| request.clients().iter().any(is_theirs));
        for is_whole in
            Vec::from_iter(theirs.map(|it| it.clients().iter().all(Caller::is_withdrawn)))
        {
            self.count(if is_whole { Case::WithdrawnWrite } else { Case::ShortenedBatch });
        }
        self.run_requests(at, |requests, host| requests.withdraw(host));
    }

    /// Checks that an attempt with so many commands has none of a client that has left.
    pub(super) fn check_attempt(&self, at: usize, request: RequestId, commands: usize) {
        let Process { departures, requests, .. } = self.servers[at].process.as_ref().unwrap();
        let callers = requests.get(request).map_or(&[][..], |request| request.clients());
        if !callers.iter().any(|caller| caller.is_batched_write) {
            return;
        }
        let waits =
            |it: &&Caller| !it.is_withdrawn() && !departures.left_in_pause.contains_key(&it.id);
        let waiting = callers.iter().filter(waits).count();
        if waiting == 0 || callers.len() > 1 && commands > waiting {
            violation!("departure", "{} sends a write whose client has left", self.names[at]);
        }
    }
}
