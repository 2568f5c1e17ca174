//! Test support library, shared by the integration tests, fuzz targets and benchmarks.
//!
//! It needs only `raftkv-storage`, so a change to the server does not rebuild it. The crates in
//! `mock` and `replicas` have the harnesses that need more.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

pub mod command_line;
pub mod disk;
pub mod generators;
pub mod http;
pub mod keyspace;
pub mod linearizability;
pub mod manual;
pub mod parallel;
pub mod process;
pub mod random;
pub mod releases;
pub mod small_disk;
pub mod wal;

pub use raftkv_test_macros::{needs, test_each};
