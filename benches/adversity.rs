//! Adversity benchmark: latency, errors and lost writes during maintenance and faults, through
//! `raftkv proxy` and with Sentinel discovery, beside Redis with Sentinel. With `--soak`, raftkv
//! alone repeats the phases, and its resources must level off.
//!
//! See `cargo bench --bench adversity -- --help`, and the method in `benches/README.md`.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod common;
mod adversity {
    pub(crate) mod client;
    pub(crate) mod comparison;
    pub(crate) mod machines;
    pub(crate) mod phases;
    pub(crate) mod plot;
    pub(crate) mod raftkv;
    pub(crate) mod record;
    pub(crate) mod redis;
    pub(crate) mod soak;
    pub(crate) mod workload;
}

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, value_parser};

use crate::adversity::{comparison, soak};
use crate::common::Fallible;
use crate::common::machine::describe;

/// Measures locks, queues and sessions during maintenance and faults.
#[derive(Parser)]
#[command(name = "adversity")]
struct Options {
    /// Requests per second [default: 500, and 60 with --soak]
    #[arg(long, value_parser = value_parser!(u32).range(15..=5_000))]
    rate: Option<u32>,
    /// Preloaded keys, with values of 1,000 bytes [default: 200000, and 10000 with --soak or
    /// --smoke]
    #[arg(long)]
    keys: Option<u64>,
    /// Repeat the phases on raftkv alone for this time, such as 2h, and watch its resources
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    soak: Option<Duration>,
    /// In raftkv's run without the proxy, spread the clients over all nodes, as a load balancer
    /// would, instead of using Sentinel discovery. --soak always does
    #[arg(long)]
    spread: bool,
    /// Use short phases, for a quick trial
    #[arg(long)]
    smoke: bool,
    /// Also write the plot to this SVG file
    #[arg(long, value_name = "FILE", conflicts_with = "soak")]
    plot: Option<PathBuf>,
    /// Write the table and the plot into docs/reference
    #[arg(long, conflicts_with_all = ["soak", "smoke", "spread"])]
    publish: bool,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    fn rate(&self) -> u32 {
        self.rate.unwrap_or(if self.soak.is_some() { 60 } else { 500 })
    }

    fn keys(&self) -> u64 {
        self.keys.unwrap_or(if self.soak.is_some() || self.smoke { 10_000 } else { 200_000 })
    }

    /// Returns the factor for the durations of the phases.
    fn time_scale(&self) -> f64 {
        if self.smoke { 0.15 } else { 1.0 }
    }
}

fn main() -> Fallible<()> {
    let options = Options::parse();
    println!("{}", describe()?);
    match options.soak {
        Some(time) => soak::run(&options, time),
        None => comparison::run(&options),
    }
}
