//! Steady-state benchmarks: the effect on clients of large snapshots, follower catch-up and an hour
//! of full load; also memory use, restart time, backup and restore.
//!
//! See `cargo bench --bench steady -- --help`. Three nodes and the clients share this machine's
//! cores, so one node's background work, which runs at full size, slows them all.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod common;
mod steady {
    pub(crate) mod backup;
    pub(crate) mod catch_up;
    pub(crate) mod footprint;
    pub(crate) mod group;
    pub(crate) mod phases;
    pub(crate) mod snapshot;
    pub(crate) mod soak;
}

use clap::{Parser, ValueEnum};

use crate::common::Fallible;
use crate::common::machine::Machine;
use crate::steady::{backup, catch_up, footprint, snapshot, soak};

/// Measures a loaded raftkv cluster during background work. Default parts: snapshot and catch-up.
#[derive(Clone, Debug, Parser)]
#[command(name = "steady")]
struct Options {
    /// Run only these parts
    #[arg(long = "part", value_name = "PART", value_delimiter = ',')]
    parts: Vec<Part>,
    /// Keyspace size in gigabytes
    #[arg(long, default_value_t = 1.0)]
    gigabytes: f64,
    /// Number of snapshots, catch-ups, restarts or backups to measure
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Run the follower that catches up at the lowest CPU priority
    #[arg(long)]
    apart: bool,
    /// Duration of the soak test in minutes
    #[arg(long, default_value_t = 60.0)]
    minutes: f64,
    /// Passed by `cargo bench`; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Latency at half the peak rate while snapshots are written
    Snapshot,
    /// Leader throughput while a follower catches up from a snapshot
    CatchUp,
    /// Elections, pauses and growth under full load
    Soak,
    /// Memory for a million keys, compared with Redis
    Memory,
    /// Restart time of a node
    Restart,
    /// Backup and restore, compared with Redis' SAVE and load
    Backup,
}

fn main() -> Fallible<()> {
    let mut options = Options::parse();
    if options.parts.is_empty() {
        options.parts = vec![Part::Snapshot, Part::CatchUp];
    }
    println!("{}", Machine::this()?.sentence());
    for part in &options.parts {
        match part {
            Part::Snapshot => snapshot::measure_snapshots(options.gigabytes, options.rounds)?,
            Part::CatchUp => {
                catch_up::measure_catch_up(options.gigabytes, options.rounds, options.apart)?;
            }
            Part::Soak => soak::measure_soak(options.gigabytes, options.minutes)?,
            Part::Memory => footprint::measure_memory()?,
            Part::Restart => footprint::measure_restart(options.gigabytes, options.rounds)?,
            Part::Backup => backup::measure_backup(options.gigabytes, options.rounds)?,
        }
    }
    Ok(())
}
