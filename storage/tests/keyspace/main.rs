//! The keyspace, by its commands: what they do alone, and what a real redis-server answers to the
//! same.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod bitmaps;
mod changes;
mod differential;
mod dump;
mod expire;
mod float;
mod generic;
mod geo;
mod hashes;
mod http;
mod hyperloglog;
mod idle;
mod limits;
mod lists;
mod memory;
mod model;
mod options;
mod patterns;
mod replies;
mod serve;
mod sets;
mod sets_redis;
mod snapshot;
mod sort;
mod streams;
mod strings;
mod table;
mod zsets;
mod zsets_redis;

use raftkv_test_support::{generators, keyspace as keyspace_support};
