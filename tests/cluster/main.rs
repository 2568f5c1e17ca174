//! End-to-end tests: clusters of real `raftkv` processes on loopback.
//!
//! Tests run in parallel, each with its own ports and directory. A test that saturates the machine
//! or is sensitive to load begins with `Permit::exclusive()`, and is marked
//! `#[ignore = "heavy"]`.
//!
//! A test's duration beside the others on two cores decides where it runs. `.ci/run tests` records
//! it in `target/ci/test-times`.
//!
//! | Duration | Attribute | Runs in |
//! |---|---|---|
//! | Up to about 4 s | None | `cargo test` and the gate |
//! | Up to about 20 s, and any test of stored data | `#[needs("slow-tests")]` | The gate |
//! | Longer | `#[ignore = "long"]` | `.ci/run heavy`, with the heavy tests |

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod aborts;
mod activity;
mod addresses;
mod admin_commands;
mod archiving;
mod audit;
mod automatic_restore;
mod backup;
mod backup_losses;
mod backup_safety;
mod bad_input;
mod browsers;
mod bulk;
mod cache;
mod client_ids;
mod cluster_limits;
mod config_file;
mod console;
mod defences;
mod departures;
mod deployment;
mod dev;
mod diagnosis;
mod differential;
mod disk_loss;
mod disk_space;
mod documents;
mod embedded;
mod export;
mod failover;
mod first_mistakes;
mod flush_backups;
mod followers;
mod forwarding;
mod guides;
mod health;
#[cfg(target_os = "linux")]
mod heap;
mod http_commands;
mod import;
mod init;
mod io_threads;
mod json;
mod large_values;
mod long_commands;
mod membership;
mod memory;
mod metrics;
mod operator;
mod panics;
mod pipelines;
mod printed_commands;
mod proxy;
mod pubsub;
mod recipes;
mod recovery;
mod redis_replies;
mod repair;
mod replica_reads;
mod restore;
mod runbooks;
mod scripts;
mod search;
mod sentinel;
mod shards;
mod shared_connection;
mod shell;
mod sites;
mod slow_leader;
mod stale_dns;
mod stored_log;
mod tls;
mod top;
mod tracking;
mod upstash;
mod users;
mod verdict;
mod watch;
#[cfg(target_os = "linux")]
mod working_memory;
