//! Tests of Raft, the replica and the peer protocol. None of them starts a server process.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod bootstrap;
mod paper;
mod random;
mod replica;
mod scenarios;
mod transport;
mod wire;
