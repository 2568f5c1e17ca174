//! In-memory clusters for tests: of the Raft core alone, and of whole replicas.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

pub mod raft;
pub mod replicas;
