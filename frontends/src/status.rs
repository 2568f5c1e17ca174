//! Node status: log positions, key counts and replication progress, for INFO, WAIT and `/status`.

use raftkv_storage::types::{Index, NodeId};
use tokio::sync::watch;

/// A point-in-time view of a node's log and keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Known to be committed.
    pub commit_index: Index,
    /// Applied to the keyspace.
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
    /// How often keys were changed since the newest snapshot, as far as applied.
    pub unsaved_changes: u64,
    /// Keys.
    pub keys: usize,
    /// Keys with a TTL.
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
    /// Reads that finished after the lease expired, and fell back to ReadIndex.
    pub reads_too_late: u64,
}

/// Another member's replication status. A follower knows only `live`, from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member.
    pub id: NodeId,
    /// Whether it answered its leader lately.
    pub live: bool,
    /// The last index known to agree with the leader's log.
    pub match_index: Option<Index>,
    /// How many entries it lacks, as far as known.
    pub behind: Option<u64>,
    /// How it is being brought up to date: `probe`, `replicate`, `snapshot`; or `lost`, when it no
    /// longer has what it once acknowledged.
    pub state: Option<&'static str>,
}

/// The commit index at one moment, and a subscription to the followers' progress.
#[derive(Clone, Debug)]
pub struct Followers {
    /// Known to be committed when this was asked for.
    pub commit_index: Index,
    /// All followers by id, updated as long as this receiver exists. Empty unless the node leads.
    pub followers: watch::Receiver<Vec<Follower>>,
}

/// One follower's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Whether it answered lately.
    pub live: bool,
    /// The last index known to be durable there.
    pub match_index: Index,
}
