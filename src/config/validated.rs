//! The validated configuration that a node runs with.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use raftkv_replica::limits::Limits;
use raftkv_storage::types::NodeId;
use raftkv_support::routing::Member;

use crate::flags::archive::ArchiveConfig;
use crate::flags::common::ClientConfig;
use crate::flags::operations::{BackupSchedule, MembershipConfig};
use crate::flags::security::Security;
use crate::flags::shards::ShardConfig;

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

/// A node's configuration: complete, and free of contradictions.
#[derive(Clone, Debug)]
#[non_exhaustive]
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
    /// The settings for joining a cluster.
    pub membership: MembershipConfig,
    /// This node's shard and the other shards, if the keys are sharded.
    pub shards: Option<ShardConfig>,
    /// The backup schedule, if `--backup-dir` is set.
    pub backups: Option<BackupSchedule>,
    /// The log archive, if `--archive` is set.
    pub archive: Option<ArchiveConfig>,
    /// The users that the flags define, TLS, and the credentials for joining.
    pub security: Security,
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
        self.membership.allows_unlisted_voters |= self.grpc_port == 0;
        (self.grpc_port, self.http_port, self.resp_port) = (grpc, http, resp);
    }
}
