//! Raft types shared by all layers: terms, indexes, node ids, entries and configurations.

pub use raftkv_types::{
    ClusterId, Configuration, Entry, EntryId, HardState, INDEX_LIMIT, Index, InvalidNodeId, NodeId,
    Payload, RESTORE_TERM_GAP, SnapshotMeta, Term,
};

/// The key counts of one database, as in `INFO keyspace`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, utoipa::ToSchema)]
pub struct DatabaseSize {
    /// The number of the database.
    pub db: u8,
    /// The number of keys.
    pub keys: usize,
    /// The number of keys with a TTL.
    pub expiring: usize,
}
