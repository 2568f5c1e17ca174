//! Tests of Raft, the replica, the router and the peer protocol. None starts a server process.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod bootstrap;
mod course;
mod eviction;
mod paper;
mod random;
mod replica;
mod router;
mod scenarios;
mod transport;
mod wire;
