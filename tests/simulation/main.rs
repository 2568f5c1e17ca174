//! Deterministic simulation: whole clusters of the real code, on a simulated network, disk and
//! clock, in one thread, from one seed.
//!
//! ```text
//! cargo test --test simulation -- --seeds 5000 [--first 1] [--minutes 10]
//! cargo test --test simulation -- --seed 17    one run, with all that happens
//! cargo test --test simulation -- --rot        each sector of one node decays, each file is gone
//! ```
//!
//! A run that fails is shrunk: as many faults and clients as possible are left out as long as it
//! still fails, and the shortest is printed with the command that plays it again.
//!
//! That it would find what is wrong is shown by bugs that are planted: `bugs/` has them as patches,
//! and `.ci/planted-bugs` plays with one after the other.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod check;
mod clients;
mod commands;
mod disk_loss;
mod faults;
mod leases;
mod network;
mod operator;
mod plan;
mod process;
mod queue;
mod requests;
mod runner;
mod server;
mod snapshots;
mod trace;
mod workers;
mod world;

fn main() -> std::process::ExitCode {
    runner::main()
}
