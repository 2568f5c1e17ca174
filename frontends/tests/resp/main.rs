//! Byte-level tests of the Redis protocol, against a mock store.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod bulk;
mod cluster;
mod command;
mod conversation;
mod cursors;
mod databases;
mod departures;
mod diagnosis;
mod differences;
mod differential;
mod elements;
mod fairness;
mod in_flight;
mod json;
mod key_sizes;
mod login;
mod options;
mod outages;
mod pacing;
mod panics;
mod pipeline;
mod pubsub;
mod redis;
mod refusals;
mod routing;
mod scanner;
mod scripts;
mod sentinel;
mod server;
mod session;
mod settings;
mod slow_readers;
mod sorted_sets;
mod stats;
mod tracking;
mod transactions;
mod versions;

use raftkv_test_mock::resp as support;
use raftkv_test_support::{generators, keyspace as keyspace_support};
