//! Node status: log positions, key counts and replication progress, for INFO, WAIT and `/status`.

use raftkv_storage::types::{Index, NodeId};
use tokio::sync::watch;

/// Figures of a node at one moment.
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
    /// Whether the node has lost what it acknowledged, and neither votes nor leads until it has it
    /// back.
    pub recovering: bool,
    /// How reads on a lease fare; `None` where every read takes a round.
    pub lease: Option<Lease>,
    /// How often keys were changed since the newest snapshot, as far as applied.
    pub unsaved_changes: u64,
    /// Keys.
    pub keys: usize,
    /// Keys with a deadline.
    pub expiring_keys: usize,
    /// The other members; on a leader with how far each is known to be.
    pub peers: Vec<PeerStatus>,
    /// The digest of the keyspace at `applied_index`, if asked for.
    pub digest: Option<u128>,
}

/// How reads on a lease fare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Whether the node leads and has been promised that nobody else is elected for now.
    pub held: bool,
    /// The reads that were answered on the strength of that.
    pub reads: u64,
    /// The reads that were done too late for it, and took a round.
    pub reads_too_late: u64,
}

/// What is known of another member: on a leader all of it, on others whether it lives, by what
/// their leader says.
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

/// What a leader has committed, and how far its followers are from then on.
#[derive(Clone, Debug)]
pub struct Followers {
    /// Known to be committed when this was asked for.
    pub commit_index: Index,
    /// All followers, in the order of their ids, kept up to date while somebody holds this; none on
    /// a node that does not lead, or leads no longer.
    pub followers: watch::Receiver<Vec<Follower>>,
}

/// How far a follower is known to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Whether it answered lately.
    pub live: bool,
    /// The last index known to be durable there.
    pub match_index: Index,
}
