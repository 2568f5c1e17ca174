//! Types that the web console shares with the store and the RESP server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::acl::Caller;
use raftkv_storage::members::{ClusterStatus, ProxyStatus};
use raftkv_storage::types::{Index, Term};
use serde::{Deserialize, Serialize};
use tokio::io::DuplexStream;
use tokio::sync::OwnedSemaphorePermit;

use super::metrics::{Buckets, Metrics};

/// An in-memory Redis connection of a user whom the HTTP frontend has authenticated.
#[derive(Debug)]
pub struct Tunnel {
    pub(crate) stream: DuplexStream,
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) caller: Arc<Caller>,
    pub(crate) db: DbIndex,
    /// Held until the connection ends, which can be long after its HTTP request.
    pub(crate) permit: OwnedSemaphorePermit,
}

/// One node's own view of its Raft state. Nodes exchange it as JSON, so fields may only be added.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    /// The members, term, leader and commit index.
    pub cluster: ClusterStatus,
    /// The Raft role, as [`Role::as_str`](crate::Role::as_str) names it.
    pub role: String,
    /// The node that has this node's vote in the current term.
    pub vote: Option<String>,
    /// The last applied entry.
    pub applied_index: Index,
    /// The last entry of the log.
    pub last_index: Index,
    /// The last entry in the newest snapshot; zero for none.
    pub snapshot_index: Index,
    /// The newest entries that are in memory, oldest first.
    pub log: Vec<LogEntry>,
    /// The number of keys in all databases.
    pub keys: usize,
    /// The bytes of data that count toward `maxmemory`.
    pub used_memory: u64,
    /// The memory limit in bytes; zero for none.
    pub maxmemory: u64,
    /// The part of `used_memory` that can be evicted.
    pub used_memory_cache: u64,
    /// The number of keys that can be evicted.
    pub cache_keys: u64,
    /// The value of `cache-prefixes`.
    pub cache_prefixes: String,
    /// The value of `cache-databases`.
    pub cache_databases: String,
    /// The messages of the raised alarms.
    pub alarms: Vec<String>,
    /// The node's recent log lines, oldest first.
    pub events: Vec<Event>,
    /// Whether `raftkv dev` has cut the node off from its peers.
    pub isolated: bool,
    /// On a leader, the members that have answered within an election timeout.
    pub active_peers: Vec<String>,
    /// The client commands since the node started.
    pub commands: u64,
    /// The time from a proposal to its commit.
    pub write_latency: Histogram,
    /// The duration of reads.
    pub read_latency: Histogram,
    /// The node's memory, disk, backups and certificates.
    pub resources: Option<Resources>,
    /// The first of the proxies that probe the node, and the number of all.
    pub proxies: Vec<ProxyStatus>,
    pub proxy_count: usize,
}

impl NodeState {
    /// The page fetches the state several times a second.
    pub const PROXIES_MAX: usize = 100;
}

/// The gauges of the console's overview. Times are relative, because a browser's clock may be off.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    node_memory_bytes: u64,
    evicted_keys: u64,
    disk_available_bytes: Option<u64>,
    disk_total_bytes: Option<u64>,
    backup_age_s: Option<u64>,
    archive_lag_ms: Option<u64>,
    /// Negative once the certificate has expired.
    certificate_left_s: Option<i64>,
}

impl Resources {
    /// Reads the latest samples of a node's metrics. It does no I/O.
    #[must_use]
    pub fn new(metrics: &Metrics, node_memory_bytes: u64) -> Self {
        let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let expiry_s = metrics.certificate_expiry_s.get();
        Self {
            node_memory_bytes,
            evicted_keys: metrics.evicted_keys.total(),
            disk_available_bytes: metrics.disk_available_bytes.get(),
            disk_total_bytes: metrics.disk_total_bytes.get(),
            backup_age_s: metrics.last_backup_s.get().map(|at| now_s.saturating_sub(at)),
            archive_lag_ms: metrics.archive_lag_ms.get(),
            certificate_left_s: expiry_s.map(|at| at.wrapping_sub(now_s).cast_signed()),
        }
    }
}

/// The serialisable form of [`Buckets`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Histogram {
    bounds_ns: Vec<u64>,
    counts: Vec<u64>,
}

impl From<Buckets> for Histogram {
    fn from(buckets: Buckets) -> Self {
        Self { bounds_ns: buckets.bounds_ns.to_vec(), counts: buckets.counts }
    }
}

/// A summary of a log entry. It never contains values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogEntry {
    /// The position in the log.
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    /// The first command, or `no-op`, `members` or `time` for an entry without commands.
    pub command: String,
    /// The start of that command's first key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether further commands follow.
    pub more: bool,
    /// The size of the payload.
    pub bytes: usize,
}

/// A line of a node's log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// Microseconds since 1970, by the node's clock.
    pub time_us: u64,
    /// `INFO`, `WARN` or `ERROR`.
    pub level: String,
    /// The message, under `message`, and the other fields.
    pub fields: BTreeMap<String, String>,
}
