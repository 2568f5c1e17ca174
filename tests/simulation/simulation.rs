//! Deterministic simulation: clusters of real replicas on a simulated network, disk and clock, in
//! one thread, driven by one seed.
//!
//! ```text
//! cargo test --test simulation -- --seeds 5000 [--first 1] [--minutes 10]
//! cargo test --test simulation -- --seed 17    one run, with a full trace
//! cargo test --test simulation -- --rot        corrupt each sector, delete each file of one node
//! ```
//!
//! A failing run is shrunk by removing faults and clients while it still fails, and is printed with
//! the command that replays it.
//!
//! `bugs/` holds planted bugs. `.ci/planted-bugs` applies each and checks that it is caught.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod applications;
mod archive;
mod check;
mod clients;
mod commands;
mod connections;
mod disk_loss;
mod faults;
mod focus;
mod held_frames;
mod held_messages;
mod leases;
mod mechanisms;
mod membership;
mod network;
mod old_cluster;
mod operator;
mod panics;
mod partial_failure;
mod plan;
mod process;
mod proxy;
mod queue;
mod requests;
mod resharding;
mod runner;
mod server;
mod slow_nodes;
mod small_tables;
mod snapshots;
mod stored_log;
mod trace;
mod workers;
mod world;

use raftkv_storage::platform::allocator::Allocator;

/// With the system allocator, the simulator spends a tenth of its time on allocation.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    panics::install_probe();
    runner::main()
}
