//! The ranking of successors, which every leadership transfer uses, whatever its reason.
//!
//! The reason for a transfer only limits the eligible voters. Among them, Raft takes the one that
//! ranks highest here. The criteria are, in order:
//!
//! 1. It could be elected and commit, and it keeps up with the log.
//! 2. The most voters can use it for their clients.
//! 3. It has the highest priority. A slow node reports priority zero (`slowness.rs`).
//! 4. A write is expected to take the least time under it (`comparison.rs`).
//!
//! These are also the reasons for which a leader hands over, so the successor has none to do so.

use std::cmp::Reverse;

use raftkv_storage::types::NodeId;

use super::comparison::Comparison;
use super::topology::Topology;
use crate::state_machine::peers::latencies::Meter;

/// Returns each other voter with its rank, which is the number of voters that are worse.
pub(super) fn rank(topology: Topology<'_>, meter: &Meter) -> Vec<(NodeId, usize)> {
    let (Topology { raft, peers, .. }, comparison) = (topology, Comparison::new(topology, meter));
    let merit = |id| {
        let progress = raft.peer(id).zip(peers.get(id));
        let keeps_up = progress.is_some_and(|(it, peer)| it.match_index >= peer.committed_before);
        let priority = topology.report(id).map_or(0, |report| report.settings.priority);
        let latency_us = comparison.estimate(id).map_or(u64::MAX, |it| it.total_us);
        (topology.is_viable(id), keeps_up, topology.served_by(id), priority, Reverse(latency_us))
    };
    let others = raft.configuration().voters.iter().filter(|id| **id != raft.id());
    let merits = Vec::from_iter(others.map(|id| (*id, merit(*id))));
    let worse = |merit| merits.iter().filter(|(_, other)| *other < merit).count();
    merits.iter().map(|(id, merit)| (*id, worse(*merit))).collect()
}
