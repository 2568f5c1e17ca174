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
//!
//! A node can also slow down every leader, if the majority without it is far away. So each node
//! also compares the latency with what it would be if its disk or CPU were as fast as the others'.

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
    pub(super) total_us: u64,
    sync_us: u64,
    stall_us: u64,
    /// The time in which it reaches a majority and hears back.
    pub(super) round_trip_us: u64,
}

/// Upper limits for every node's figures in an estimate.
#[derive(Clone, Copy)]
struct Caps {
    sync_us: u64,
    stall_us: u64,
}

const NO_CAPS: Caps = Caps { sync_us: LATENCY_US_MAX, stall_us: LATENCY_US_MAX };

/// Returns whether `us` is at most `percent` of `slow_us`, and the difference matters.
fn is_clearly_less(us: u64, slow_us: u64, percent: u64) -> bool {
    us * 100 <= slow_us * percent && us + GAIN_US_MIN <= slow_us
}

/// The finding that this node is clearly slower than some other voters.
#[derive(Clone, Debug)]
pub(super) struct Deficit {
    pub(super) cause: Unfitness,
    pub(super) own: Estimate,
    /// The voter that the alarm names for comparison, and its figure for the cause.
    other: (NodeId, u64),
    /// The voters under which a write is faster. There is none if each would wait for this node.
    pub(super) faster: Vec<NodeId>,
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

    /// Returns the comparison in which this node's syncs take at most `sync_us`.
    pub(super) fn with_own_sync_limit(mut self, sync_us: u64) -> Self {
        self.own.sync_us = self.own.sync_us.map(|us| us.min(sync_us));
        self
    }

    fn latencies(&self, id: NodeId) -> Option<&Latencies> {
        if id == self.topology.raft.id() {
            return Some(&self.own);
        }
        Some(&self.topology.peers.current_report(id)?.latencies)
    }

    /// Returns the time after which a majority has answered, from each voter's time if it answers.
    fn majority_us(&self, answer_us: impl Fn(NodeId) -> Option<u64>) -> Option<u64> {
        let raft = self.topology.raft;
        let times = raft.configuration().voters.iter().filter_map(|id| answer_us(*id));
        times.filter(|us| raft.is_quorum(|id| answer_us(id).is_some_and(|it| it <= *us))).min()
    }

    /// Returns `None` if the voter has no current report, or reaches no majority that can sync.
    pub(super) fn estimate(&self, leader: NodeId) -> Option<Estimate> {
        self.estimate_with(leader, NO_CAPS)
    }

    fn estimate_with(&self, leader: NodeId, caps: Caps) -> Option<Estimate> {
        let of_leader = self.latencies(leader)?;
        let capped = |us: Option<u64>| us.unwrap_or(0).min(LATENCY_US_MAX);
        // A voter gets no credit for something that it has not measured.
        let sync_us = capped(of_leader.sync_us.or(self.own.sync_us)).min(caps.sync_us);
        let stall_us = capped(of_leader.stall_us.or(self.own.stall_us)).min(caps.stall_us);
        let round_trip_us = |id| match id == leader {
            true => Some(0),
            false => of_leader.round_trips_us.get(&id).map(|us| capped(Some(*us))),
        };
        let acknowledgement_us = |id| {
            if id == leader {
                return Some(0);
            }
            // A follower without a measurement is assumed to have a disk like its leader's.
            let follower = self.latencies(id);
            let local_us = follower.and_then(|it| it.sync_us).unwrap_or(sync_us).min(caps.sync_us)
                + follower.and_then(|it| it.stall_us).unwrap_or(0).min(caps.stall_us);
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

    pub(super) fn own_sync_us(&self) -> Option<u64> {
        self.own.sync_us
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
        let is_faster = |other: &Estimate| is_clearly_less(other.total_us, own.total_us, percent);
        let faster = Vec::from_iter(others.filter_map(|id| self.estimate(id)).filter(is_faster));
        let fastest = faster.iter().min_by_key(|other| other.total_us)?;
        let cause = own.cause(fastest);
        let other = (fastest.id, fastest.part_us(cause));
        Some(Deficit { cause, own, other, faster: faster.iter().map(|it| it.id).collect() })
    }

    /// Returns a deficit without faster voters, if a write would take at most `percent` of its time
    /// with a normal CPU or disk in this node. Normal is the figure that a majority reaches. For a
    /// disk it is also `best_sync_us`, this node's earlier figure, if another voter still has that.
    pub(super) fn deficit_for_all(
        &self,
        own: Estimate,
        percent: u64,
        best_sync_us: Option<u64>,
    ) -> Option<Deficit> {
        let find = |cause| {
            let is_disk = cause == Unfitness::SlowDisk;
            let figure_us = |id| {
                let latencies = self.latencies(id)?;
                let us = if is_disk { latencies.sync_us } else { latencies.stall_us };
                Some(us?.min(LATENCY_US_MAX))
            };
            let voters = self.topology.raft.configuration().voters.iter();
            let others = voters.filter(|id| **id != own.id);
            let other =
                others.filter_map(|id| Some((*id, figure_us(*id)?))).min_by_key(|it| it.1)?;
            let earlier_us = best_sync_us.filter(|_| is_disk).map(|us| us.max(other.1));
            let normal_us = self.majority_us(figure_us).into_iter().chain(earlier_us).min()?;
            // A stall also prolongs the syncs that it interrupts.
            let (caps, explained_us) = match is_disk {
                true => (Caps { sync_us: normal_us, ..NO_CAPS }, normal_us + 2 * own.stall_us),
                false => (Caps { stall_us: normal_us, ..NO_CAPS }, normal_us),
            };
            let normal = self.estimate_with(own.id, caps)?;
            (is_clearly_less(explained_us, own.part_us(cause), percent)
                && is_clearly_less(normal.total_us, own.total_us, percent))
            .then(|| Deficit { cause, own, other, faster: Vec::new() })
        };
        find(Unfitness::SlowDisk)
            .or_else(|| find(Unfitness::SlowCpu).filter(|_| !self.is_cpu_exhausted))
    }
}

impl Estimate {
    /// Removes the stall, and the time that it may have added to the two round trips of a write. A
    /// pause that interrupts a round trip lasts about twice the stall, which is an average.
    fn without_stall(self) -> Self {
        Self { total_us: self.total_us.saturating_sub(5 * self.stall_us), stall_us: 0, ..self }
    }

    fn part_us(&self, cause: Unfitness) -> u64 {
        match cause {
            Unfitness::SlowDisk => self.sync_us,
            Unfitness::SlowCpu => self.stall_us,
            _ => self.round_trip_us,
        }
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
    pub(super) fn alarm(&self) -> Alarm {
        let (own, (other, other_us)) = (&self.own, self.other);
        let (code, subject, advice) = match self.cause {
            Unfitness::SlowDisk => (
                "slow_disk",
                "slow disk: a sync takes",
                "the disk, and what else uses it. 'raftkv cluster top' shows who writes the most",
            ),
            Unfitness::SlowCpu => (
                "slow_cpu",
                "slow CPU: the process waits to run for",
                "its CPU quota, the other load on its machine, and its clients in \
                 'raftkv cluster top'",
            ),
            _ => (
                "slow_network",
                "slow network: a round trip to a majority takes",
                "its links to the other nodes",
            ),
        };
        let [own_ms, other_ms] = [own.part_us(self.cause), other_us].map(|us| us as f64 / 1_000.0);
        let message = format!(
            "{subject} {own_ms:.1} ms on node {}, and {other_ms:.1} ms on node {other}; check \
             {advice}",
            own.id
        );
        Alarm::new(code, None, message)
    }
}
