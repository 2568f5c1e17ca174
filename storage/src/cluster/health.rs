//! Types for operators: a node's health, its alarms, and administrative actions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::{DatabaseSize, NodeId};

/// A node's health. The fields appear under these names in `/status` and INFO.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct Health {
    /// The cluster feature level, as applied here.
    pub feature_level: u32,
    /// The highest feature level that this node supports.
    pub supported_feature_level: u32,
    /// This node's `--priority`.
    pub priority: u32,
    /// Whether the node has lost acknowledged entries and is fetching them again.
    #[serde(skip)]
    pub recovering: bool,
    /// Whether the keyspace differs from the majority's.
    pub diverged: bool,
    /// Whether the node refuses clients because its peers might serve another cluster.
    #[serde(skip)]
    pub suspended: bool,
    /// Whether a majority of wall clocks agrees.
    pub clock_quorum: bool,
    /// The largest difference between this node's wall clock and a peer's.
    pub clock_skew_ms: u64,
    /// How far this node's wall clock is ahead of the agreed time; zero without agreement.
    pub clock_offset_ms: i64,
    /// How far log time is ahead of the agreed time; zero without agreement.
    pub log_time_ahead_ms: u64,
    /// The bytes of data that count toward `maxmemory`.
    pub used_memory_dataset: u64,
    /// The part of that which search indexes take.
    #[serde(skip)]
    pub used_memory_search: u64,
    /// The part of `used_memory_dataset` that can be evicted.
    pub used_memory_cache: u64,
    /// The number of keys that can be evicted.
    pub cache_keys: u64,
    /// The setting `cache-prefixes`.
    pub cache_prefixes: String,
    /// The setting `cache-databases`.
    pub cache_databases: String,
    /// The setting `maxmemory-policy`.
    #[serde(skip)]
    pub maxmemory_policy: String,
    /// The setting `search-default-language`.
    #[serde(skip)]
    pub search_default_language: String,
    /// The number of search indexes.
    #[serde(skip)]
    pub search_indexes: usize,
    /// The memory limit in bytes; zero for none.
    pub maxmemory: u64,
    /// The non-empty databases.
    pub databases: Vec<DatabaseSize>,
    /// The number of hashes with field TTLs, by database.
    #[serde(skip)]
    pub expiring_hashes: BTreeMap<u8, usize>,
    /// The replicated setting of this name, as this node has applied it.
    #[serde(skip)]
    pub notify_keyspace_events: String,
    /// The bytes of the cached scripts' sources.
    #[serde(skip)]
    pub script_bytes: u64,
    /// The bytes of the function libraries' sources.
    #[serde(skip)]
    pub library_bytes: u64,
    /// Whether the node can serve, if its store decides that.
    #[serde(flatten)]
    #[schema(value_type = Readiness)]
    pub readiness: Option<Readiness>,
    /// The conditions that need an operator.
    pub alarms: Vec<Alarm>,
    /// The peers that have answered since this node started.
    #[serde(skip)]
    pub peers: BTreeMap<NodeId, PeerHealth>,
    /// The lag of the standby members, by site and id.
    #[serde(skip)]
    pub standby_lag_ms: BTreeMap<(NodeId, NodeId), u64>,
}

/// Whether a node can serve, and how close its cluster is to an outage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct Readiness {
    /// Whether a new client can log in, read and write now, or is redirected to a leader.
    pub ready: bool,
    /// The reason, if it cannot.
    pub not_ready: Option<NotReady>,
    /// Whether a majority of the voters works, as far as this node can tell.
    pub quorum: bool,
    /// How many more voters may fail without an outage. Zero during one.
    pub failures_tolerated: u32,
}

impl Readiness {
    /// Creates the readiness of a node, which is ready unless there is a reason against it.
    #[must_use]
    pub fn new(not_ready: Option<NotReady>, quorum: bool, failures_tolerated: u32) -> Self {
        Self { ready: not_ready.is_none(), not_ready, quorum, failures_tolerated }
    }
}

/// The reason why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct NotReady {
    /// The kind, for programs.
    pub code: &'static str,
    /// The cause and the next step, for people.
    pub message: String,
    /// Whether the node has just found its leader, and is likely to be ready in a moment.
    #[serde(skip)]
    pub is_settling: bool,
    /// One of the constants of [`Problem`], or empty.
    #[serde(skip)]
    pub detail: &'static str,
}

impl NotReady {
    /// Creates a reason.
    #[must_use]
    pub fn new(code: &'static str, message: String) -> Self {
        Self { code, message, is_settling: false, detail: "" }
    }
}

/// An [`Alarm`] or a [`NotReady`] of any member. A newer release may report unknown codes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Problem {
    /// The kind, for programs.
    pub code: String,
    /// The id of the peer that it concerns, if any.
    pub peer: Option<String>,
    /// The cause and the next step, for people.
    pub message: String,
    /// The case within `code`, for programs, or empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl Problem {
    /// A detail of `split_cluster`: this cluster has no quorum, and another timeline serves.
    pub const OTHER_SERVES: &'static str = "other_serves";
    /// A detail of `awaiting_shards`: the node serves its slots, but cannot redirect all others.
    pub const OWNER_UNKNOWN: &'static str = "owner_unknown";
    /// A detail of `slow_network`: the node has always been far from the others, which is no fault.
    pub const DISTANT: &'static str = "distant";
    /// A detail of `awaiting_peers`: the checks that every restored node makes at its first start.
    pub const CHECKING: &'static str = "checking";
    /// A detail of `loading`: the node is empty, and no `--join` node has accepted it.
    pub const AWAITS_JOIN: &'static str = "awaits_join";
}

impl From<Alarm> for Problem {
    fn from(Alarm { code, peer, message, detail }: Alarm) -> Self {
        Self { code: code.to_owned(), peer, message, detail: Some(detail.to_owned()) }
    }
}

impl From<NotReady> for Problem {
    fn from(NotReady { code, message, detail, .. }: NotReady) -> Self {
        Self { code: code.to_owned(), peer: None, message, detail: Some(detail.to_owned()) }
    }
}

/// One peer, as this node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct PeerHealth {
    /// The highest feature level that it supports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub supported_feature_level: Option<u32>,
    /// How far its wall clock is ahead of this node's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock_skew_ms: Option<i64>,
    /// Whether it has answered this node's last poll.
    #[serde(skip)]
    pub is_reachable: bool,
}

/// A condition that needs an operator. It clears when its cause is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct Alarm {
    /// The kind, for programs.
    pub code: &'static str,
    /// The id of the peer that it concerns, if any.
    pub peer: Option<String>,
    /// The cause and the next step, for people.
    pub message: String,
    /// One of the constants of [`Problem`], or empty.
    #[serde(skip)]
    pub detail: &'static str,
}

impl Alarm {
    /// The codes of all alarms that a node can raise.
    pub const CODES: &'static [&'static str] = &[
        "apply_halted",
        "archive_failed",
        "archive_gap",
        "archive_lagging",
        "awaiting_peers",
        "awaiting_switch",
        "backup_failed",
        "cache_flags_mismatch",
        "certificate_expiry",
        "clock_skew",
        "command_panicked",
        "commit_stalled",
        "digest_mismatch",
        "disk_full",
        "disk_hung",
        "disk_overloaded",
        "diverged",
        "founding_held",
        "leader_unreachable",
        "learner_too_small",
        "log_time_ahead",
        "long_script",
        "max_value_bytes_mismatch",
        "members_mismatch",
        "memory_high",
        "no_leader",
        "no_quorum",
        "out_of_memory",
        "peer_unreachable",
        "replace_shard_armed",
        "resharded",
        "resharding",
        "shard_conflict",
        "shard_unreachable",
        "slow_cpu",
        "slow_disk",
        "slow_network",
        "split_cluster",
        "standby_lag",
        "superseded",
        "version_too_old",
    ];

    /// Creates an alarm.
    #[must_use]
    pub fn new(code: &'static str, peer: Option<NodeId>, message: String) -> Self {
        Self { code, peer: peer.map(|id| id.to_string()), message, detail: "" }
    }
}

/// The state of a node's snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaveStatus {
    /// The Unix time of the last snapshot in seconds, or else that of the node's start.
    pub last_save_s: u64,
    /// The number of snapshots completed since the node started.
    pub saves: u64,
    /// Whether a snapshot is requested or being written.
    pub in_progress: bool,
    /// Whether the last attempt failed.
    pub has_failed: bool,
    /// How many seconds the last attempt took, if one has ended.
    pub last_duration_s: Option<u64>,
    /// For how many seconds the current attempt has run, if there is one.
    pub current_duration_s: Option<u64>,
}

/// An operator's request to the leader. Repeating one is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminAction {
    /// Raise the feature level to the leader's highest. The reply is the level.
    Upgrade,
    /// Move log time back to the agreed time. The reply is the distance in milliseconds.
    ResetClock,
    /// Skip the commands that make the log entry with this index panic. The reply is the index.
    SkipEntry(u64),
}
