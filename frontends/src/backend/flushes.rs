//! The answer to `GET /backup/flushes`: the flushes that a node has applied, and their backups.

use serde::Serialize;
use utoipa::ToSchema;

/// A FLUSHALL or a FLUSHDB.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Flush {
    /// The index of its log entry, which may also have flushes of other databases.
    pub index: u64,
    /// Its log time, in Unix milliseconds.
    pub time_ms: u64,
    /// `FLUSHALL` or `FLUSHDB`.
    pub command: &'static str,
    /// The database of a FLUSHDB.
    pub db: Option<u8>,
    /// The user who sent it, if this node was the leader.
    pub user: Option<String>,
    /// The address of the client, if this node was the leader.
    pub client: Option<String>,
    /// The number of keys that it removed.
    pub keys: u64,
    /// The size of its backup, if that is stored.
    pub bytes: Option<u64>,
}

/// The flushes that one node knows.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct FlushList {
    /// The flushes that have a backup, newest first.
    pub flushes: Vec<Flush>,
    /// The flushes whose backup has yet to be written, newest first.
    pub pending: Vec<Flush>,
    /// The newest FLUSHALL and each database's newest FLUSHDB since the node started, with or
    /// without a backup, newest first. A flush of no keys does not replace an earlier one.
    pub latest: Vec<Flush>,
    /// Whether the node has `--backup-dir`. Without it, no flush gets a backup.
    pub has_backup_dir: bool,
}
