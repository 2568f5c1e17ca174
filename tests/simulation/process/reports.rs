//! Node reports: polls over the simulated network, digests and transfers to a preferred leader.

use std::collections::BTreeMap;

use raftkv_replica::{Checkpoint, Input, Polled, Report, Sample};
use raftkv_storage::keyspace::View;
use raftkv_storage::members::Incarnation;
use raftkv_test_replicas::Shorthands;

use crate::check::members::is_member;
use crate::check::violation;
use crate::plan::{Fault, MS};
use crate::world::{Event, ServerEvent, World};

/// Longer than in a real node, so that polls do not dominate a run.
const POLL_INTERVAL: u64 = 300 * MS;
/// A correct clock sample with a longer round trip may not confirm a correct clock.
const ROUND_TRIP_MAX: u64 = 700 * MS;

/// The background work of one process.
#[derive(Default)]
pub(super) struct Reports {
    polls: BTreeMap<usize, Poll>,
    /// The view that is being hashed.
    pub(super) digest: Option<View>,
    /// A majority has confirmed the wall clock since the start, and since the last slow sample.
    /// Until then the log clock may lag, and then jump forward.
    pub(super) is_clock_confirmed: bool,
}

/// The polling of one peer.
#[derive(Default)]
struct Poll {
    /// When the next poll begins, or the open one times out.
    due: u64,
    /// When the open poll began, by the server's monotonic clock.
    sent_us: Option<u64>,
    /// The server's total busy time when the open poll began.
    busy_us: u64,
    was_slow: bool,
}

impl World {
    pub(super) fn tick_reports(&mut self, at: usize) {
        (0..self.servers.len()).filter(|peer| *peer != at).for_each(|peer| self.poll(at, peer));
        let Some(process) = &mut self.servers[at].process else { return };
        if let Some(view) = process.reports.digest.take() {
            process.replica.handle(Input::Digest(Checkpoint::of(view)));
        }
        if let Some(index) = process.replica.diverged_at() {
            violation!("divergence", "{} is declared diverged at {index}", self.names[at]);
        }
        if process.replica.transfer_to_preferred().is_some() {
            self.count_fault(Fault::Priorities);
        }
    }

    fn poll(&mut self, at: usize, peer: usize) {
        let server = &mut self.servers[at];
        let Some(process) = &mut server.process else { return };
        if !is_member(process.replica.raft().configuration(), self.names[peer]) {
            process.reports.polls.remove(&peer);
            return;
        }
        let poll = process.reports.polls.entry(peer).or_default();
        if self.now < poll.due {
            return;
        }
        let sent_us = server.clock.monotonic_us(self.now);
        if let Some(timed_out) = poll.sent_us.replace(sent_us) {
            process.replica.handle(Input::Polled(
                self.names[peer],
                timed_out,
                Box::new(Polled::Unreachable),
            ));
        }
        let timeout = self.plan.election() * 5 / 2;
        (poll.due, poll.busy_us) = (self.now + timeout, server.probe.busy_us);
        let given = process.replica.roster().incarnation(self.names[peer]);
        let incarnations = (process.replica.claimed_incarnation(), given);
        self.transmit(at, peer, ServerEvent::Poll { from: at, sent_us, incarnations });
    }

    pub(super) fn answer_poll(
        &mut self,
        at: usize,
        to: usize,
        sent_us: u64,
        (claimed, given): (Option<Incarnation>, Incarnation),
    ) {
        let (caller, server) = (self.names[to], &mut self.servers[at]);
        if let Some(process) = server.process.as_mut().filter(|_| self.plan.reuses_ids) {
            let was_removed = process.replica.is_removed();
            process.replica.handle(Input::Incarnation(caller, given));
            server.node.incarnation = process.replica.incarnation();
            if process.replica.is_removed() && !was_removed {
                self.learn_of_removal(at);
            }
        }
        let report = self.servers[at].replica().map(|replica| {
            let mut report = match self.servers[to].node.misses_removal {
                true => replica.report(),
                false if self.plan.reuses_ids => replica.report_for(caller, claimed),
                false => replica.report_by_id(caller),
            };
            if self.servers[at].probe.is_unmeasured {
                *report.latencies = Default::default();
            }
            Box::new((report, replica.incarnation()))
        });
        self.transmit(at, to, ServerEvent::Report { from: at, sent_us, report });
    }

    /// Ends a poll. There is no report if the peer refused the connection.
    pub(super) fn end_poll(
        &mut self,
        at: usize,
        from: usize,
        sent_us: u64,
        report: Option<(Report, Incarnation)>,
    ) {
        let server = &mut self.servers[at];
        let Some(process) = &mut server.process else { return };
        let (replica, reports) = (&mut process.replica, &mut process.reports);
        let poll = reports.polls.get_mut(&from).filter(|poll| poll.sent_us == Some(sent_us));
        let Some(poll) = poll else { return };
        let known = replica.roster().incarnation(self.names[from]);
        let report = report.filter(|(_, sender)| *sender >= known || !self.plan.reuses_ids);
        let report = report.map(|(report, _)| report);
        let round_trip = server.clock.monotonic_us(self.now) - sent_us;
        let was_slow = round_trip > ROUND_TRIP_MAX;
        if report.is_some() {
            let polled = self.now.saturating_sub(round_trip)..self.now;
            self.checks.ttls.hears(replica, self.names[from], polled);
        }
        let waited_us = round_trip.saturating_sub(server.probe.busy_us - poll.busy_us);
        let duration =
            Sample::RoundTrip { peer: self.names[from], total_us: round_trip, waited_us };
        let duration = report.is_some().then_some(duration);
        *poll = Poll { due: self.now + POLL_INTERVAL, was_slow, ..Poll::default() };
        let polled = report.map_or(Polled::Unreachable, Polled::Report);
        let was_removed = replica.is_removed();
        replica.handle(Input::Polled(self.names[from], sent_us, Box::new(polled)));
        reports.is_clock_confirmed = !reports.polls.values().any(|poll| poll.was_slow)
            && (reports.is_clock_confirmed || replica.health().clock_quorum);
        if replica.is_removed() && !was_removed {
            self.learn_of_removal(at);
        }
        duration.into_iter().for_each(|sample| self.measure(at, sample));
    }

    pub(super) fn transmit(&mut self, from: usize, to: usize, event: ServerEvent) {
        let is_dialed = matches!(event, ServerEvent::Poll { .. } | ServerEvent::ToLeader(..));
        if is_dialed && self.network.no_dial.contains(&(from, to)) {
            return;
        }
        let Some(event) = self.hold_frame(to, event) else { return };
        if let Some(time) = self.network.route(self.now, (from, to)).first() {
            self.at(*time, Event::Server(to, self.servers[to].life, event));
        }
    }
}
