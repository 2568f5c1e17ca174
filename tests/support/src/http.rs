//! The batches of the HTTP API, with shorthands for writes that have a simple precondition.

use raftkv_storage::keyspace::command::Batch;
pub use raftkv_storage::keyspace::http::*;
use raftkv_storage::types::Index;

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The write is unconditional.
    None,
    /// The key must not exist: `If-None-Match: *`.
    Absent,
    /// The key must exist: `If-Match: *`.
    Present,
    /// The key must have this version: `If-Match: "7"`.
    Version(Index),
}

impl Condition {
    fn versions(self) -> Versions {
        match self {
            Self::None => Versions::NoneOf(Vec::new()),
            Self::Absent => Versions::OneOf(vec![0]),
            Self::Present => Versions::NoneOf(vec![0]),
            Self::Version(version) => Versions::exactly(version),
        }
    }
}

/// Builds the batch that writes a value; without `ttl_ms` the key loses its deadline.
#[must_use]
pub fn put(key: &[u8], value: &[u8], ttl_ms: Option<u64>, condition: Condition) -> Batch {
    put_if(key, value, ttl_ms, &condition.versions())
}

/// Builds the batch that deletes a key.
#[must_use]
pub fn delete(key: &[u8], condition: Condition) -> Batch {
    delete_if(key, &condition.versions())
}
