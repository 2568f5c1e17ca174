//! The validated configuration that a node runs with.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use raftkv_archive::{Access, Location};
use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::ClusterSettings;
use raftkv_storage::members::Site;
use raftkv_storage::types::NodeId;
use raftkv_support::routing::{Member, Routing};
use raftkv_tls::TlsConfig;

use crate::flags::archive::ArchiveConfig;
use crate::flags::credentials::Credentials;
use crate::flags::security::Security;
use crate::flags::shards::ShardConfig;
use crate::flags::users::UsersConfig;

/// How a leader confirms its leadership before it serves a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ReadMode {
    /// Confirm leadership with a majority before each batch of reads (ReadIndex).
    #[default]
    ReadIndex,
    /// Serve reads under a leader lease; fall back to ReadIndex when it has expired.
    Lease,
}

impl fmt::Display for ReadMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::ReadIndex => "read-index",
            Self::Lease => "lease",
        })
    }
}

/// The settings for client routing and discovery, and those behind the accessors of [`Config`].
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Whether the next free port is used if [`Config::resp_port`] is taken.
    pub resp_port_is_automatic: bool,
    pub routing: Routing,
    /// The threads for client connections. With none, the Raft thread serves them.
    pub io_threads: usize,
    pub sentinel_port: Option<u16>,
    pub sentinel_master_name: String,
    /// The cache flags, and those of the other replicated settings.
    pub cache: ClusterSettings,
    pub has_strict_slots: bool,
    pub(crate) membership: MembershipConfig,
    pub(crate) backups: Option<BackupSchedule>,
    pub(crate) archive: Option<ArchiveConfig>,
    pub(crate) security: Security,
}

/// How a node becomes a member, and the address that it advertises to its peers.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MembershipConfig {
    /// HTTP URLs of the cluster to join; empty for a founder.
    pub join: Vec<String>,
    /// Whether the node stays a learner until an operator promotes it.
    pub stays_learner: bool,
    /// `--replace-dead-after`; zero if this learner is no spare.
    pub replace_after_ms: u64,
    /// The name of this node's region or data centre, from `--site`.
    pub site: Option<Site>,
    /// Whether the peer list may name future members, and a removed node waits to be added again.
    pub auto_join: bool,
    /// `--allow-unlisted-voters`.
    pub allows_unlisted_voters: bool,
    /// `--keep-slow-leader`: whether this node leads even while another voter would be much faster.
    pub keeps_slow_leader: bool,
    /// `--advertise-host`, without brackets for IPv6.
    pub advertise_host: Option<String>,
    /// This node's own entry in `--grpc-peers`, as `HOST:PORT`.
    pub own_grpc: Option<String>,
    pub(crate) shards: Option<ShardConfig>,
}

/// Where and how often a node takes backups.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The directory of the backup files, or their URL.
    pub dir: PathBuf,
    /// The time between backups.
    pub interval: Duration,
    /// The number of backups to keep; at least one.
    pub retain: usize,
    pub location: Location,
    pub access: Access,
}

/// A node's configuration: complete, and free of contradictions.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// The address of all listeners.
    pub host: String,
    /// Port for peers.
    pub grpc_port: u16,
    /// Port for HTTP.
    pub http_port: u16,
    /// Port for RESP.
    pub resp_port: u16,
    /// How clients find this node and the leader.
    pub clients: ClientConfig,
    /// This node's leader priority.
    pub priority: u32,
    /// The data directory.
    pub data_dir: PathBuf,
    /// gRPC addresses of the other nodes, `host:port`.
    pub peers: BTreeMap<NodeId, String>,
    /// All nodes, with where clients reach them.
    pub members: Vec<Member>,
    /// How large values, and therefore requests, entries and messages may be.
    pub limits: Limits,
    /// Bytes of one log segment.
    pub wal_segment_bytes: usize,
    /// Bytes of log after which a snapshot is due.
    pub snapshot_log_bytes: usize,
    /// The least election timeout in milliseconds.
    pub election_timeout_ms: u32,
    /// How reads are kept linearizable.
    pub read_mode: ReadMode,
    /// Whether to quarantine corrupt files and resynchronise from the leader.
    pub repair: bool,
}

impl Config {
    /// Returns the settings for joining a cluster.
    #[must_use]
    pub fn membership(&self) -> &MembershipConfig {
        &self.clients.membership
    }

    /// Returns the backup schedule, if `--backup-dir` is set.
    #[must_use]
    pub fn backups(&self) -> Option<&BackupSchedule> {
        self.clients.backups.as_ref()
    }

    /// Returns the users that the flags define.
    #[must_use]
    pub fn users(&self) -> &UsersConfig {
        &self.clients.security.users
    }

    pub fn archive(&self) -> Option<&ArchiveConfig> {
        self.clients.archive.as_ref()
    }

    pub fn shards(&self) -> Option<&ShardConfig> {
        self.clients.membership.shards.as_ref()
    }

    pub fn tls(&self) -> Option<&TlsConfig> {
        self.clients.security.tls.as_ref()
    }

    pub fn join_credentials(&self) -> Option<&Credentials> {
        self.clients.security.join_credentials.as_ref()
    }

    /// Records the ports that the listeners have got, and advertises those that were not fixed.
    pub fn set_bound_ports(&mut self, grpc: u16, http: u16, resp: u16) {
        if let Some(own) = self.members.iter_mut().find(|member| member.id == self.node) {
            if self.clients.resp_port_is_automatic || self.resp_port == 0 {
                own.resp_port = resp;
            }
            if let Some(start) = own.http_url.strip_suffix(":0") {
                own.http_url = format!("{start}:{http}");
            }
        }
        // No list can name a node whose port the system chooses.
        self.clients.membership.allows_unlisted_voters |= self.grpc_port == 0;
        (self.grpc_port, self.http_port, self.resp_port) = (grpc, http, resp);
    }
}
