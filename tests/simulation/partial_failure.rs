//! Liveness under a lasting partial failure: slow, full or hung disks, or one-way firewalls.
//!
//! The other faults are healed before progress is checked. This one starts after that and stays.
//! A majority of voters can still sync and reach each other, so a leader must commit again within
//! a few election timeouts and sync times, and every client must then get its writes done.

use raftkv_replica::DiskState;
use raftkv_storage::types::{Index, Term};
use raftkv_test_support::disk::Survival;
use raftkv_test_support::random::Random;

use crate::plan::{MS, SECOND};
use crate::process::HUNG;
use crate::world::World;

/// One run in this many has a partial failure.
const ONE_IN: u64 = 3;
/// The bound on the outage, in maximum election timeouts and in sync times.
const ELECTIONS_MAX: u64 = 16;
const SYNCS_MAX: u64 = 12;
const SMALL_WINDOW_BYTES: usize = 64 << 10;

/// A fault that leaves a working majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PartialFailure {
    /// Every sync is slow, and the leader is killed.
    SlowDisks,
    /// Each disk has its own speed, and the leader is killed.
    UnevenDisks,
    /// Every sync is slow, and the leader is killed and restarts.
    SlowDisksAndRestart,
    FullLeader,
    HungLeader,
    /// The leader can connect to all nodes, but none to it.
    UndialableLeader,
    /// One follower cannot connect to the leader.
    OneWayLink,
}

impl PartialFailure {
    pub(crate) const ALL: [Self; 7] = [
        Self::SlowDisks,
        Self::UnevenDisks,
        Self::SlowDisksAndRestart,
        Self::FullLeader,
        Self::HungLeader,
        Self::UndialableLeader,
        Self::OneWayLink,
    ];
}

impl World {
    /// Runs this seed's partial failure, if it has one and the cluster can tolerate it.
    pub(crate) fn must_serve_through_partial_failure(&mut self) -> Option<PartialFailure> {
        let mut random = Random::for_part(self.plan.seed, "partial failure");
        let failure = random.pick(&PartialFailure::ALL);
        // A paused server may not know yet that it was deposed.
        let term_of = |at: &usize| self.servers[*at].replica().map(|it| it.raft().term());
        let leaders = (0..self.servers.len()).filter(|at| self.servers[*at].leads());
        let leader = leaders.max_by_key(term_of)?;
        if !random.one_in(ONE_IN) || !self.can_afford(failure, leader) {
            return None;
        }
        self.trace.note(self.now, &[0xfa, failure as u64], || format!("{failure:?} begins"));
        let term = self.servers[leader].replica()?.raft().term();
        self.begin_partial_failure(failure, leader, &mut random);
        self.clients.iter_mut().for_each(|client| client.owed_writes = 2);
        // A disk stall is noticed only when there is something to write. Above `maxmemory`, the
        // clients' writes are all refused, so the operator makes a write, or lifts the limit.
        if self.servers[leader].stall.is_some() {
            self.change_maxmemory();
        }
        let limit = self.now + 60 * self.plan.election() + 30 * SECOND;
        self.run_while(limit, "nothing is written", |world| {
            let server = &world.servers[leader];
            server.stall.is_some() && server.process.as_ref().is_some_and(|it| !it.is_writing())
        });
        self.must_commit_after(term, failure, leader);
        // With a small replication window or no backlog allowed, the leader refuses most writes
        // during a slow sync. Each planted panic costs several syncs, so the clients that send
        // them complete too few other writes.
        let needs_fast_syncs = self.has_small_window()
            || self.plan.mechanisms.backlog_bytes == Some(0)
            || self.plan.panics.is_some();
        if needs_fast_syncs {
            for server in &mut self.servers {
                server.sync_delay = server.sync_delay.min(100 * MS);
            }
        }
        self.must_recover();
        self.network.mend();
        for at in 0..self.servers.len() {
            (self.servers[at].sync_delay, self.servers[at].stall) = (0, None);
        }
        self.start_after(leader, MS);
        Some(failure)
    }

    /// Returns whether a follower gets about one entry per sync, fewer than the clients send.
    pub(crate) fn has_small_window(&self) -> bool {
        let options = &self.plan.options;
        options.append_bytes_max.min(options.inflight_bytes_max) < SMALL_WINDOW_BYTES
    }

    /// Returns whether this run's tiny limits allow a transfer only while the clients pause. At one
    /// entry per round trip, the leader cannot commit its backlog within an election timeout. And a
    /// follower with more than `entries_on_loop` unapplied entries reports that it cannot lead.
    fn load_prevents_transfer(&self) -> bool {
        self.sends_one_entry_per_round_trip() || self.plan.entries_on_loop <= 2
    }

    fn sends_one_entry_per_round_trip(&self) -> bool {
        self.has_small_window() && self.plan.options.inflight_messages_max == 1
    }

    /// Returns how long the smallest window needs for the entries that precede any new write.
    pub(crate) fn backlog_time(&self) -> u64 {
        let ends = self.servers.iter().filter_map(|it| Some(it.replica()?.raft().last().index));
        let entries = ends.max().unwrap_or(0).saturating_sub(self.checks.logs.committed());
        let per_entry = 2 * self.plan.latency.end + self.plan.sync.end;
        if self.sends_one_entry_per_round_trip() { entries * per_entry } else { 0 }
    }

    /// Returns by how many entries the longest log exceeds the shortest.
    fn backlog(&self) -> u64 {
        let ends = self.servers.iter().filter_map(|it| Some(it.replica()?.raft().last().index));
        // An empty log ends at zero, but lacks no entry from before the start of an old cluster.
        let ends = ends.map(|index| index.max(self.plan.log_start().index));
        ends.clone().max().unwrap_or(0) - ends.min().unwrap_or(0)
    }

    fn can_afford(&self, failure: PartialFailure, leader: usize) -> bool {
        let Some(raft) = self.servers[leader].replica().map(|it| it.raft()) else { return false };
        let is_up = |id| self.servers[self.position(id)].process.is_some();
        let is_whole = raft.configuration().voters.iter().copied().all(is_up);
        // When only one follower cannot connect, leadership moves only by a transfer, which needs a
        // few round trips within the minimum election timeout.
        let commit_time = 2 * self.plan.latency.end + self.plan.sync.end + 2 * self.plan.gather;
        let can_transfer = 4 * commit_time < self.plan.election();
        is_whole
            && self.can_spare(leader)
            && (failure != PartialFailure::OneWayLink || can_transfer)
    }

    fn begin_partial_failure(
        &mut self,
        failure: PartialFailure,
        leader: usize,
        random: &mut Random,
    ) {
        use PartialFailure as F;
        let others = (0..self.servers.len()).filter(|at| *at != leader);
        match failure {
            F::SlowDisks | F::UnevenDisks | F::SlowDisksAndRestart => {
                // If a round trip can exceed the minimum election timeout, check-quorum deposes new
                // leaders by chance, and the number of slow elections has no bound.
                let timeout = self.plan.tick * u64::from(self.plan.options.election_ticks.start);
                if 2 * self.network.latency.end > timeout {
                    self.network.latency = timeout / 20..timeout / 5;
                }
                let common = random.pick(&[200 * MS, SECOND, 2 * SECOND]);
                for server in &mut self.servers {
                    let own = random.pick(&[0, 100 * MS, 500 * MS, 2 * SECOND]);
                    server.sync_delay = if failure == F::UnevenDisks { own } else { common };
                }
                self.crash(leader, Survival::KeepAll);
                if failure == F::SlowDisksAndRestart {
                    self.start_after(leader, MS);
                }
            }
            F::FullLeader => self.servers[leader].stall = Some(DiskState::Full),
            F::HungLeader => self.servers[leader].stall = Some(DiskState::Hung),
            F::UndialableLeader => self.network.no_dial.extend(others.map(|at| (at, leader))),
            F::OneWayLink => {
                let raft = self.servers[leader].replica().expect("it leads").raft();
                let voter =
                    others.into_iter().find(|at| raft.configuration().is_voter(self.names[*at]));
                self.network.no_dial.extend(voter.map(|at| (at, leader)));
            }
        }
    }

    /// Returns whether a membership change has removed the voter that cannot dial the leader. The
    /// leader then has no reason to transfer leadership.
    fn cut_node_is_no_voter(&self, leader: usize) -> bool {
        self.servers[leader].replica().is_some_and(|replica| {
            let is_voter = |at: usize| replica.raft().configuration().is_voter(self.names[at]);
            !self.network.no_dial.iter().any(|(from, _)| is_voter(*from))
        })
    }

    /// Runs until a leader of a later term, and not the faulty one, has committed an entry.
    fn must_commit_after(&mut self, term: Term, failure: PartialFailure, faulty: usize) {
        let slowest = self.servers.iter().map(|server| server.sync_delay).max().unwrap_or(0);
        let detection = if failure == PartialFailure::HungLeader { HUNG } else { SECOND };
        let (sync, round_trip) = (slowest + self.plan.sync.end, 2 * self.plan.latency.end);
        let rounds = if self.has_small_window() { self.backlog() } else { 0 };
        // The leader may have to read each round's entries back from its slow disk.
        let log_read = if self.plan.stored_log.is_some() { sync } else { 0 };
        let outage = ELECTIONS_MAX * (self.plan.election() + round_trip)
            + SYNCS_MAX * sync
            + rounds * (log_read + sync + round_trip);
        if failure == PartialFailure::OneWayLink && self.load_prevents_transfer() {
            self.clients_pause_until = self.now + detection + ELECTIONS_MAX * self.plan.election();
        }
        let may_lead = |at| at != faulty || failure == PartialFailure::SlowDisksAndRestart;
        let committed: Index = self.checks.logs.committed();
        let what = format!("no leader commits during {failure:?}");
        let is_waiting = |world: &Self| {
            if failure == PartialFailure::OneWayLink && world.cut_node_is_no_voter(faulty) {
                return false;
            }
            !world.servers.iter().enumerate().any(|(at, server)| {
                let Some(raft) = server.replica().map(|it| it.raft()) else { return false };
                // A leader with a full disk may have handed over before this function began.
                let has_committed = raft.committed() > committed
                    || raft.term_at(raft.committed()) == Some(raft.term());
                may_lead(at) && server.leads() && raft.term() > term && has_committed
            })
        };
        let mut limit = self.now + detection + outage;
        while is_waiting(self) && self.now < limit {
            self.run_until(self.now + 50 * MS);
        }
        // The leader rightly stays while no follower can lead. It must yield once the load ends.
        // Followers that halt at one planted panic after another cannot lead either.
        let load_stops_followers = self.plan.entries_on_loop <= 4 || self.plan.panics.is_some();
        if is_waiting(self) && self.servers[faulty].leads() && load_stops_followers {
            limit += detection + outage;
            self.clients_pause_until = limit;
        }
        self.run_while(limit, &what, is_waiting);
    }
}
