//! Fuzz targets. Each is a function that runs a byte string against the real code and panics if an
//! invariant is violated.
//!
//! This crate's `corpus` test replays the committed inputs. `.ci/fuzz` searches for new ones with
//! libFuzzer.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

pub mod aof;
pub mod archive;
pub mod commands;
mod common;
pub mod forwarding;
pub mod http_bodies;
mod input;
pub mod json_commands;
pub mod json_paths;
pub mod json_payloads;
pub mod log_recovery;
pub mod lua_libraries;
pub mod raft_messages;
pub mod rdb_file;
mod replicas;
mod requests;
pub mod resp_scanner;
pub mod restore;
pub mod search;
pub mod snapshot_reader;
pub mod transactions;
pub mod waiting;

/// A target.
pub type Target = fn(&[u8]);

/// All targets, by the names of their programs and corpora.
pub const TARGETS: [(&str, Target); 18] = [
    ("resp_scanner", resp_scanner::run),
    ("http_bodies", http_bodies::run),
    ("raft_messages", raft_messages::run),
    ("log_recovery", log_recovery::run),
    ("snapshot_reader", snapshot_reader::run),
    ("commands", commands::run),
    ("search", search::run),
    ("restore", restore::run),
    ("rdb_file", rdb_file::run),
    ("aof", aof::run),
    ("archive", archive::run),
    ("transactions", transactions::run),
    ("waiting", waiting::run),
    ("forwarding", forwarding::run),
    ("lua_libraries", lua_libraries::run),
    ("json_paths", json_paths::run),
    ("json_commands", json_commands::run),
    ("json_payloads", json_payloads::run),
];
