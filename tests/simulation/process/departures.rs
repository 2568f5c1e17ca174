//! Clients that give up, in a simulated process with a router: withdraws their writes as the node
//! does, and checks that no attempt is made for them.
//!
//! That includes a client that has given up while the process was paused, although the process
//! reads its request first and learns only later that it has left.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_replica::RequestId;
use raftkv_replica::event_loop::DepartedClients;
use raftkv_replica::router::{LONG_PAUSE_MS, WITHDRAWN, Withdrawal};
use raftkv_storage::keyspace::command::Batch;

use super::Process;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::plan::MS;
use crate::world::{Event, ServerEvent, World};

/// As the number of a request, stands for all requests of a client.
pub(crate) const ALL_REQUESTS: u64 = u64::MAX;
/// How long after a pause the end of a connection may arrive.
const FIN_DELAY_MAX: u64 = 20 * MS;

/// A client, and its number for a request.
type Caller = (usize, u64);

#[derive(Default)]
pub(crate) struct Departures {
    /// The clients that the process knows to have left.
    left: BTreeSet<Caller>,
    /// The clients that left during a pause, of which the process may not know yet, each with the
    /// planned end of that pause.
    left_in_pause: BTreeMap<Caller, u64>,
    /// For each of them, how long after the pause the end of its connection arrives.
    pub(super) late_ends: BTreeMap<Caller, u64>,
    /// The routed writes, with their clients.
    writes: BTreeMap<RequestId, (Vec<Caller>, DepartedClients)>,
    /// The start and the end of the last pause, if that was long.
    pause: Option<(u64, u64)>,
    /// The length of a pause that the router has not been told of.
    pub(super) unreported_pause_ms: Option<u64>,
}

fn contains(callers: &BTreeSet<Caller>, caller @ (client, _): Caller) -> bool {
    callers.contains(&caller) || callers.contains(&(client, ALL_REQUESTS))
}

impl Departures {
    fn update(&mut self, request: RequestId) -> Option<Withdrawal> {
        let (callers, departed) = self.writes.get_mut(&request)?;
        departed.update(callers.len(), |client| contains(&self.left, callers[client]))
    }

    /// Forgets a request that has ended.
    pub(super) fn take(&mut self, request: RequestId) -> DepartedClients {
        self.writes.remove(&request).map(|(_, departed)| departed).unwrap_or_default()
    }
}

impl World {
    fn process_with_departures(&mut self, at: usize) -> Option<&mut Process> {
        self.servers[at].process.as_mut().filter(|_| self.plan.mechanisms.clients_leave)
    }

    pub(crate) fn note_pause(&mut self, at: usize, length: u64) {
        let now = self.now;
        if let Some(Process { departures, .. }) = self.process_with_departures(at) {
            departures.unreported_pause_ms = departures.unreported_pause_ms.max(Some(length / MS));
            departures.pause = (length >= LONG_PAUSE_MS * MS).then_some((now, now + length));
        }
    }

    /// Closes the connection of a client whose request has reached the server at `arrived_at`.
    pub(crate) fn close_connection(&mut self, at: usize, caller: Caller, arrived_at: Option<u64>) {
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

    /// Removes the commands of clients that have left from a batch that is about to be routed.
    /// Returns false if that has ended the request.
    pub(super) fn admit_present(
        &mut self,
        at: usize,
        (request, caller): (RequestId, Caller),
        batch: &mut Batch,
    ) -> bool {
        let resumed_at = self.servers[at].paused_until;
        let Some(process) = self.process_with_departures(at).filter(|_| batch.has_writes()) else {
            return true;
        };
        // If a pause is cut short, the events that it has deferred still arrive at its planned end.
        process.departures.left_in_pause.retain(|_, end| *end == resumed_at);
        let callers = [caller].into_iter().chain(process.merging.joined(request)).collect();
        process.departures.writes.insert(request, (callers, DepartedClients::default()));
        match process.departures.update(request) {
            Some(Withdrawal::Whole) => {
                self.answer_client(at, request, caller, Err(WITHDRAWN));
                return false;
            }
            Some(Withdrawal::Commands(positions)) => batch.remove_merged(&positions),
            None => {}
        }
        true
    }

    /// Withdraws the routed writes of a client that has left.
    pub(super) fn withdraw(&mut self, at: usize, caller: Caller) {
        if self.process_with_departures(at).is_none() {
            return;
        }
        // The attempts that the router has made already are no violation.
        self.drain_router(at);
        let Some(Process { departures, forwarding: Some(forwarding), .. }) =
            &mut self.servers[at].process
        else {
            return;
        };
        departures.left.insert(caller);
        let mut cases = Vec::new();
        for request in Vec::from_iter(departures.writes.keys().copied()) {
            let Some(withdrawal) = departures.update(request) else { continue };
            forwarding.withdraw(request, &withdrawal);
            let is_whole = withdrawal == Withdrawal::Whole;
            cases.push(if is_whole { Case::WithdrawnWrite } else { Case::ShortenedBatch });
        }
        cases.into_iter().for_each(|case| self.count(case));
    }

    /// Checks that an attempt has no command of a client that has left.
    pub(super) fn check_attempt(&self, at: usize, request: RequestId, batch: &Batch) {
        let Departures { left, left_in_pause, writes, .. } =
            &self.servers[at].process.as_ref().unwrap().departures;
        let Some((callers, _)) = writes.get(&request) else { return };
        let waits =
            |caller: &&Caller| !contains(left, **caller) && !left_in_pause.contains_key(caller);
        let waiting = callers.iter().filter(waits).count();
        if waiting == 0 || callers.len() > 1 && batch.len() > waiting {
            violation!("departure", "{} sends a write whose client has left", self.names[at]);
        }
    }
}
