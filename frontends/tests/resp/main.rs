//! The Redis protocol, byte by byte, on a node that is a keyspace in memory.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops")]

#[path = "../../../storage/tests/generators/mod.rs"]
mod generators;
#[path = "../../../storage/tests/keyspace_support/mod.rs"]
mod keyspace_support;
#[path = "../support/mod.rs"]
mod support;

mod bulk;
mod cluster;
mod command;
mod differences;
mod differential;
mod fairness;
mod options;
mod pipeline;
mod redis;
mod scanner;
mod scripts;
mod server;
mod session;
mod settings;
mod sorted_sets;
mod stats;
mod tracking;
mod transactions;
