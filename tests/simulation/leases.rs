//! Leader leases: which servers use them, and the conditions under which lease reads are correct.

use std::fmt;

use raftkv_raft::Options;
use raftkv_replica::{LeaseReads, Replica};
use raftkv_storage::types::Term;
use raftkv_test_support::disk::Survival;
use raftkv_test_support::random::Random;

use crate::check::members::is_quorum;
use crate::check::violation;
use crate::plan::{Fault, MS};
use crate::server::Server;
use crate::world::{ServerEvent, World};

/// In runs with pause faults, a process that holds a lease is paused in the middle of one turn in
/// this many.
const STANDS_STILL: u64 = 100;

/// Which servers serve lease reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leases {
    None,
    All,
    /// Each server chooses at random whenever it starts.
    Some,
}

impl Leases {
    /// Uses a separate random generator, so that this choice does not alter runs without leases.
    pub(crate) fn draw(seed: u64) -> Self {
        let none = Self::None;
        Random::for_part(seed, "leases").pick(&[none, none, none, Self::All, Self::All, Self::Some])
    }

    /// Limits a faulty clock rate, in thousandths, if the run uses leases. Leases assume that clock
    /// rates differ by at most 10%.
    pub(crate) fn bound(self, rate: u64) -> u64 {
        if self == Self::None { rate } else { rate.clamp(950, 1050) }
    }
}

/// Lease read counters, summed over processes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally(LeaseReads);

impl Tally {
    pub(crate) fn add(&mut self, reads: LeaseReads) {
        self.0.answered += reads.answered;
        self.0.too_late += reads.too_late;
    }

    pub(crate) fn sum(&mut self, other: Self) {
        self.add(other.0);
    }

    /// Returns whether both cases occurred: a read served under a lease, and a read whose lease
    /// expired before the check.
    pub(crate) fn is_complete(self) -> bool {
        self.0.answered > 0 && self.0.too_late > 0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LeaseReads { answered, too_late } = self.0;
        write!(formatter, "{answered} reads on leases and {too_late} too late for theirs")
    }
}

/// Checks that a turn has served no read under a lease that had ended at `read_us`, the time after
/// its reads had arrived. `before` is the number of lease reads before that turn.
pub(crate) fn check_lease_reads(replica: &Replica, before: u64, read_us: u64) {
    let has_ended = || replica.raft().lease_ends_us().is_some_and(|end_us| end_us <= read_us);
    if replica.lease_reads().answered > before && has_ended() {
        violation!("lease", "{} serves a read after the end of its lease", replica.raft().id());
    }
}

impl World {
    /// Returns the Raft options for a process that is about to start.
    pub(crate) fn options_of_next(&mut self) -> Options {
        let lease_reads = match self.plan.leases {
            Leases::None => false,
            Leases::All => true,
            Leases::Some => self.fault_random.one_in(2),
        };
        Options { lease_reads, ..self.plan.options.clone() }
    }

    /// Tests lease grants at the moment when they matter: when the followers stop hearing the
    /// leader. At random, some followers are told that the leader's stream has ended, and some
    /// restart.
    pub(crate) fn try_promises(&mut self, fault: Fault) {
        let leader = self.servers.iter().position(Server::leads);
        let Some(leader) = leader.filter(|_| self.plan.leases != Leases::None) else { return };
        if !matches!(fault, Fault::IsolateLeader | Fault::MuteLeader | Fault::PauseLeader) {
            return;
        }
        for at in (0..self.servers.len()).filter(|at| *at != leader) {
            match self.fault_random.below_u64(3) {
                0 => self.notify(at, MS, ServerEvent::StreamEnded(leader)),
                1 if self.servers[at].process.is_some() => {
                    self.crash(at, Survival::KeepAll);
                    self.start_after(at, MS);
                }
                _ => {}
            }
        }
    }

    /// Sometimes pauses a process that holds a lease, in the middle of a turn.
    pub(crate) fn may_stand_still(&mut self, at: usize) {
        let pauses = [Fault::ShortPause, Fault::LongPause, Fault::PauseLeader];
        let may_pause = self.chaos && pauses.iter().any(|fault| self.plan.faults.contains(fault));
        let server = &mut self.servers[at];
        let process = server.process.as_ref().filter(|_| may_pause);
        if process.is_some_and(|process| process.replica.raft().has_lease())
            && self.fault_random.one_in(STANDS_STILL)
        {
            let until = self.now + self.fault_random.below_u64(2 * self.plan.election());
            server.paused_until = server.paused_until.max(until);
            server.stands_still_until = server.paused_until;
            server.reads_peers_late = self.fault_random.one_in(2);
        }
    }

    /// Returns the server's monotonic time at the lease check that follows the reads of a turn. The
    /// process may be paused before that check.
    pub(crate) fn time_after_reads(&mut self, at: usize) -> u64 {
        self.may_stand_still(at);
        let server = &self.servers[at];
        server.clock.monotonic_us(self.now.max(server.paused_until))
    }

    /// Checks that a lease ends before the grants of a quorum of the current voters do.
    pub(crate) fn check_lease_quorum(&self, at: usize) {
        let (name, server) = (self.names[at], &self.servers[at]);
        let ends_us = server.replica().and_then(|replica| replica.raft().lease_ends_us());
        let left_us = ends_us.unwrap_or(0).saturating_sub(server.clock.monotonic_us(self.now));
        let end = self.now.saturating_add(left_us);
        let has_granted = |id| id == name || self.servers[self.position(id)].granted_until >= end;
        if left_us > 0 && !is_quorum(self.checks.members.in_force(name), has_granted) {
            violation!("lease", "{name} holds a lease that no quorum has granted");
        }
    }

    /// Checks that no leader of an earlier term still holds a lease while server `at` leads `term`.
    pub(crate) fn check_leases(&self, at: usize, term: Term) {
        for (other, server) in self.servers.iter().enumerate().filter(|(other, _)| *other != at) {
            let Some(process) = &server.process else { continue };
            let raft = process.replica.raft();
            let now_us = server.clock.monotonic_us(self.now);
            if raft.term() < term && raft.lease_ends_us().is_some_and(|end| now_us < end) {
                let (old, new) = (self.names[other], self.names[at]);
                violation!("lease", "{new} leads term {term} within the lease of {old}");
            }
        }
    }
}
