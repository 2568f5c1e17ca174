//! Compares the write latency under this node's leadership with that under each other voter's.
//!
//! A write travels to the leader, waits for the leader's CPU, and is synced by a majority:
//!
//! ```text
//! latency(leader) = round trip to a majority + the leader's stall
//!                 + max(the leader's sync, acknowledgements of a majority)
//! acknowledgement = round trip to the follower + its stall + its sync
//! ```
//!
//! The leader's own sync counts although its followers can commit without it, because such a leader
//! depends on one more follower. Only a node's own round trips count for it, so a slow node cannot
//! make the others look slow.

use std::cmp::Reverse;

use raftkv_raft::Unfitness;
use raftkv_storage::health::Alarm;
use raftkv_storage::types::NodeId;

use super::topology::Topology;
use crate::state_machine::peers::latencies::{Latencies, Meter};

/// A smaller gain than this is not worth the pause of a leadership transfer, whatever the ratio.
const GAIN_US_MIN: u64 = 3_000;
/// Reported times are capped at this, so that no sum overflows.
const LATENCY_US_MAX: u64 = 3_600_000_000;

/// The expected latency of a write under one leader, and that leader's parts of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    id: NodeId,
    total_us: u64,
    sync_us: u64,
    stall_us: u64,
    /// The time in which it reaches a majority and hears back.
    pub(super) round_trip_us: u64,
}

/// The finding that this node is clearly slower than some other voters.
#[derive(Clone, Debug)]
pub(super) struct Deficit {
    pub(super) cause: Unfitness,
    pub(super) own: Estimate,
    /// The estimates for the faster voters, fastest first. There is at least one.
    faster: Vec<Estimate>,
}

/// This node's view of the voters' latencies.
pub(super) struct Comparison<'a> {
    topology: Topology<'a>,
    own: Latencies,
    is_cpu_exhausted: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(topology: Topology<'a>, meter: &Meter) -> Self {
        Self { topology, own: meter.without_load(), is_cpu_exhausted: meter.is_cpu_exhausted() }
    }

    fn latencies(&self, id: NodeId) -> Option<&Latencies> {
        if id == self.topology.raft.id() {
            return Some(&self.own);
        }
        self.topology.peers.current_report(id)?.latencies.as_deref()
    }

    /// Returns the time after which a majority has answered, from each voter's time if it answers.
    fn majority_us(&self, answer_us: impl Fn(NodeId) -> Option<u64>) -> Option<u64> {
        let raft = self.topology.raft;
        let times = raft.configuration().voters.iter().filter_map(|id| answer_us(*id));
        times.filter(|us| raft.is_quorum(|id| answer_us(id).is_some_and(|it| it <= *us))).min()
    }

    /// Returns `None` if the voter reports no latencies, or reaches no majority that can sync.
    pub(super) fn estimate(&self, leader: NodeId) -> Option<Estimate> {
        let of_leader = self.latencies(leader)?;
        let capped = |us: Option<u64>| us.unwrap_or(0).min(LATENCY_US_MAX);
        // A voter gets no credit for something that it has not measured.
        let sync_us = capped(of_leader.sync_us.or(self.own.sync_us));
        let stall_us = capped(of_leader.stall_us.or(self.own.stall_us));
        let round_trip_us = |id| match id == leader {
            true => Some(0),
            false => of_leader.round_trips_us.get(&id).map(|us| capped(Some(*us))),
        };
        let acknowledgement_us = |id| {
            if id == leader {
                return Some(0);
            }
            // A follower of an older release is assumed to have a disk like its leader's.
            let follower = self.latencies(id);
            let local_us = capped(follower.and_then(|it| it.sync_us).or(Some(sync_us)))
                + capped(follower.and_then(|it| it.stall_us));
            round_trip_us(id).filter(|_| self.topology.can_sync(id)).map(|us| us + local_us)
        };
        let commit_us = self.majority_us(acknowledgement_us)?.max(sync_us);
        let round_trip_us = self.majority_us(round_trip_us)?;
        let total_us = round_trip_us + stall_us + commit_us;
        Some(Estimate { id: leader, total_us, sync_us, stall_us, round_trip_us })
    }

    /// Returns the time in which this node reaches a majority and hears back, by its `latencies`.
    pub(super) fn own_round_trip_us(&self, latencies: &Latencies) -> Option<u64> {
        let own = self.topology.raft.id();
        self.majority_us(|id| {
            (id == own).then_some(0).or(latencies.round_trips_us.get(&id).copied())
        })
    }

    /// Returns the voters under which a write takes at most `percent` of its time under this node.
    ///
    /// A load that exhausts this node's CPU quota would do the same to a voter with a similar
    /// quota. Against such a voter, only a slow disk or network counts.
    pub(super) fn deficit(&self, own: Estimate, percent: u64) -> Option<Deficit> {
        if !self.is_cpu_exhausted {
            return self.deficit_among(own, percent, |_| true);
        }
        let has_more_cpu = |id| {
            self.latencies(id)
                .is_some_and(|it| it.allowed_millicores / 2 >= self.own.allowed_millicores)
        };
        self.deficit_among(own, percent, has_more_cpu)
            .or_else(|| self.deficit_among(own.without_stall(), percent, |_| true))
    }

    fn deficit_among(
        &self,
        own: Estimate,
        percent: u64,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<Deficit> {
        let voters = self.topology.raft.configuration().voters.iter().copied();
        let others =
            voters.filter(|id| *id != own.id && self.topology.can_sync(*id) && is_eligible(*id));
        let is_faster = |other: &Estimate| {
            other.total_us * 100 <= own.total_us * percent
                && other.total_us + GAIN_US_MIN <= own.total_us
        };
        let mut faster: Vec<_> =
            others.filter_map(|id| self.estimate(id)).filter(is_faster).collect();
        faster.sort_by_key(|other| other.total_us);
        Some(Deficit { cause: own.cause(faster.first()?), own, faster })
    }
}

impl Estimate {
    /// Removes the stall, and the time that it may have added to the two round trips of a write. A
    /// pause that interrupts a round trip lasts about twice the stall, which is an average.
    fn without_stall(self) -> Self {
        Self { total_us: self.total_us.saturating_sub(5 * self.stall_us), stall_us: 0, ..self }
    }

    /// Returns the part that explains most of the difference from a faster voter.
    fn cause(&self, other: &Self) -> Unfitness {
        let disk_us = self.sync_us.saturating_sub(other.sync_us);
        // A write makes two round trips.
        let network_us = 2 * self.round_trip_us.saturating_sub(other.round_trip_us);
        // A stall also prolongs the syncs and round trips that it interrupts, so it counts twice.
        if 2 * self.stall_us.saturating_sub(other.stall_us) > disk_us.max(network_us) {
            Unfitness::SlowCpu
        } else if disk_us >= network_us {
            Unfitness::SlowDisk
        } else {
            Unfitness::SlowNetwork
        }
    }
}

impl Deficit {
    /// Returns the eligible faster voter of the highest priority, and among those the fastest.
    /// `priority` is `None` for a voter that is not eligible.
    pub(super) fn successor(&self, priority: impl Fn(NodeId) -> Option<u32>) -> Option<NodeId> {
        let eligible = self.faster.iter().filter_map(|it| Some((it.id, priority(it.id)?)));
        eligible.min_by_key(|(_, priority)| Reverse(*priority)).map(|(id, _)| id)
    }

    pub(super) fn alarm(&self) -> Alarm {
        let (own, other) = (&self.own, &self.faster[0]);
        let (code, subject, times_us, advice) = match self.cause {
            Unfitness::SlowDisk => (
                "slow_disk",
                "slow disk: a sync takes",
                [own.sync_us, other.sync_us],
                "the disk, and what else uses it",
            ),
            Unfitness::SlowCpu => (
                "slow_cpu",
                "slow CPU: the process waits to run for",
                [own.stall_us, other.stall_us],
                "its CPU quota, and the other load on its machine",
            ),
            _ => (
                "slow_network",
                "slow network: a round trip to a majority takes",
                [own.round_trip_us, other.round_trip_us],
                "its links to the other nodes",
            ),
        };
        let [own_ms, other_ms] = times_us.map(|us| us as f64 / 1_000.0);
        let message = format!(
            "{subject} {own_ms:.1} ms on node {}, and {other_ms:.1} ms on node {}; check {advice}",
            own.id, other.id
        );
        Alarm::new(code, None, message)
    }
}
