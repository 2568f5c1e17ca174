//! Node status: the one report behind INFO, `/status`, `/metrics`, the probes and the console.

use std::sync::Arc;

use raftkv_storage::health::{Health, SaveStatus};
use raftkv_storage::types::{Index, NodeId};
use tokio::sync::watch;

use crate::cluster::Cluster;

/// A node's own view of its state. The event loop collects it in one step, so its parts agree.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The role, the leader and the members.
    pub cluster: Arc<Cluster>,
    /// The log, the keyspace and replication.
    pub status: Status,
    /// Readiness, alarms and replicated settings, if the store tracks them.
    pub health: Option<Health>,
    /// The node's snapshots.
    pub saves: SaveStatus,
    /// Whether the event loop did not answer. `status` is then all zeros.
    pub(crate) is_partial: bool,
}

impl NodeStatus {
    /// Combines the parts of a status.
    #[must_use]
    pub fn new(
        cluster: Arc<Cluster>,
        status: Status,
        health: Option<Health>,
        saves: SaveStatus,
    ) -> Self {
        Self { cluster, status, health, saves, is_partial: false }
    }

    pub(crate) fn partial(cluster: Arc<Cluster>, saves: SaveStatus) -> Self {
        Self { cluster, status: Status::default(), health: None, saves, is_partial: true }
    }
}

/// A point-in-time view of a node's log and keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last entry that is known to be committed.
    pub commit_index: Index,
    /// The last entry that is applied to the keyspace.
    pub applied_index: Index,
    /// The last entry of the log.
    pub last_log_index: Index,
    /// The last entry in the newest snapshot; zero for none.
    pub snapshot_index: Index,
    /// Bytes of the log that the newest snapshot does not contain.
    pub log_bytes: usize,
    /// Whether the node has lost acknowledged entries. It neither votes nor leads until it has
    /// caught up.
    pub recovering: bool,
    /// Lease statistics; `None` if every read uses ReadIndex.
    pub lease: Option<Lease>,
    /// The number of key changes applied since the newest snapshot.
    pub unsaved_changes: u64,
    /// The number of keys.
    pub keys: usize,
    /// The number of keys with a TTL.
    pub expiring_keys: usize,
    /// The other members. Only a leader knows their progress.
    pub peers: Vec<PeerStatus>,
    /// The digest of the keyspace at `applied_index`, if asked for.
    pub digest: Option<u128>,
}

/// Statistics of leader lease reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Whether the node is the leader and holds an unexpired lease.
    pub held: bool,
    /// Reads served under the lease.
    pub reads: u64,
    /// Reads that were checked after the lease expired, and fell back to ReadIndex.
    pub reads_too_late: u64,
}

/// Another member's replication status. A follower knows only `live`, from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member.
    pub id: NodeId,
    /// Whether it has responded to the leader recently.
    pub live: bool,
    /// The last index known to agree with the leader's log.
    pub match_index: Option<Index>,
    /// The number of entries that it lacks, if known.
    pub behind: Option<u64>,
    /// Its replication state: `probe`, `replicate`, `snapshot`, or `lost` if it has lost entries
    /// that it had acknowledged.
    pub state: Option<&'static str>,
}

/// The commit index at one moment, and a subscription to the followers' progress.
#[derive(Clone, Debug)]
pub struct Followers {
    /// The commit index at the time of the request.
    pub commit_index: Index,
    /// All followers by id, updated as long as this receiver exists. Empty unless the node leads.
    pub followers: watch::Receiver<Vec<Follower>>,
}

/// One follower's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Whether it has responded recently.
    pub live: bool,
    /// The last index known to be durable there.
    pub match_index: Index,
}
