//! Keyspace tests: command behaviour, and differential tests against a real redis-server.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

#[path = "../../../tests/lua/allocations.rs"]
mod allocations;
mod bitmaps;
mod cache;
mod changes;
mod clock_offset;
mod common;
mod defragment;
mod differential;
mod drop_documents;
mod dry_run;
mod dump;
mod edit_cost;
mod expire;
mod export;
mod feed;
mod float;
mod function_dump;
mod generic;
mod geo;
mod hash_expiry;
mod hash_expiry_model;
mod hashes;
mod http;
mod hyperloglog;
mod idempotency;
mod import;
mod json;
mod level_four;
mod level_six;
mod limits;
mod lists;
mod memory;
mod merge;
mod model;
mod notifications;
mod options;
mod ordered_index;
mod patterns;
mod rdb;
mod replies;
mod reshard;
mod reshard_online;
mod search;
mod serve;
mod sets;
mod sets_redis;
mod settings;
mod shard_record;
mod snapshot;
mod sort;
mod speculation;
mod stream_groups;
mod stream_replay;
mod streams;
mod strings;
mod table;
mod txn;
mod users;
mod watch;
mod working_memory;
mod zsets;
mod zsets_redis;

use raftkv_test_support::{generators, keyspace as keyspace_support};
