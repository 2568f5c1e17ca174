//! Builds the node status behind INFO, `/status`, `/metrics`, the probes and the console.

use std::sync::Arc;

use raftkv_frontends::backend::NodeStatus;
use raftkv_frontends::{Lease, PeerStatus, Status};
use raftkv_replica::{LeaseReads, Replica};

use super::cluster::ClusterView;
use crate::disk::snapshots::Snapshots;
use crate::shared::NodeShared;

/// Returns the current status, without the keyspace digest.
pub(super) fn collect(
    replica: &Replica,
    cluster_view: &ClusterView,
    snapshots: &Snapshots,
    shared: &NodeShared,
) -> NodeStatus {
    let raft = replica.status();
    let view = replica.view();
    let cluster = Arc::clone(&cluster_view.current());
    let peers = cluster.members.iter().filter(|member| member.id != cluster.node);
    let peers = peers.map(|member| {
        let progress = raft.peers.get(&member.id);
        let match_index = progress.map(|progress| progress.match_index);
        PeerStatus {
            id: member.id,
            live: progress.map_or(member.live, |progress| {
                progress.active && !cluster_view.is_lost_leader(replica.raft(), member.id)
            }),
            match_index,
            behind: match_index.map(|index| raft.last.index.saturating_sub(index)),
            state: progress.map(|progress| progress.state.as_str()),
        }
    });
    let status = Status {
        commit_index: raft.commit,
        applied_index: raft.applied,
        last_log_index: raft.last.index,
        snapshot_index: raft.snapshot.index,
        log_bytes: replica.raft().bytes_above_snapshot(),
        recovering: raft.recovering,
        lease: lease(replica),
        unsaved_changes: snapshots.unsaved_changes(&view),
        keys: view.len(),
        expiring_keys: view.expiring(),
        peers: peers.collect(),
        digest: None,
    };
    NodeStatus::new(cluster, status, Some(replica.health()), shared.saves.status())
}

fn lease(replica: &Replica) -> Option<Lease> {
    let raft = replica.raft();
    let LeaseReads { answered, too_late } = replica.lease_reads();
    let lease = Lease { held: raft.has_lease(), reads: answered, reads_too_late: too_late };
    raft.options().lease_reads.then_some(lease)
}
