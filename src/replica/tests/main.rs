//! Tests of the replica and the router, in clusters that run in memory.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod eviction;
mod replica;
mod router;
