//! Command-line options of the comparison benchmark.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

use crate::common::peers::System;

/// Compares a raftkv cluster with Redis and etcd. By default, prints the headline table.
#[derive(Clone, Debug, Parser)]
#[command(name = "compare")]
pub(crate) struct Options {
    /// Number of rounds; the median is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Seconds per measurement with the built-in load generator
    #[arg(long, default_value_t = 1.5)]
    pub(crate) seconds: f64,
    /// Requests per redis-benchmark run (default: depends on the workload)
    #[arg(long)]
    pub(crate) requests: Option<u32>,
    /// Number of raftkv nodes in the `commands` part
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub(crate) nodes: u8,
    /// Regression check: run only redis-benchmark, and fail if a ratio is below half of the one in
    /// benches/results twice in a row
    #[arg(long)]
    pub(crate) check: bool,
    /// Run only these parts
    #[arg(long = "part", value_name = "PART", value_delimiter = ',')]
    parts: Vec<PartName>,
    /// Run only these sweeps
    #[arg(long = "sweep", value_name = "SWEEP", value_delimiter = ',')]
    sweeps: Vec<SweepName>,
    /// Run all parts and all sweeps
    #[arg(long)]
    all: bool,
    /// Largest key count in the `keys` sweep
    #[arg(long, default_value_t = 10_000_000)]
    pub(crate) keys_max: u64,
    /// Thread counts in the `io-threads` part; 1 is the single thread
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,2,4")]
    pub(crate) io_threads: Vec<u16>,
    /// Milliseconds added to each sync in the `group-commit` part
    #[arg(long, value_name = "MS", value_delimiter = ',', default_value = "0,2")]
    pub(crate) sync_ms: Vec<u16>,
    /// Milliseconds added to the round trip between nodes in the `group-commit` part
    #[arg(long, value_name = "MS", value_delimiter = ',', default_value = "0,1")]
    pub(crate) rtt_ms: Vec<u16>,
    /// Loads in the `group-commit` part
    #[arg(
        long = "load",
        value_name = "LOAD",
        value_delimiter = ',',
        default_value = "1,4,50,open"
    )]
    pub(crate) loads: Vec<LoadName>,
    /// Leave Redis out of the `group-commit` part
    #[arg(long)]
    pub(crate) no_redis: bool,
    /// Output directory for results.json, tables and plots; results of other parts are kept
    #[arg(long, default_value = concat!(env!("CARGO_TARGET_TMPDIR"), "/compare"))]
    pub(crate) results: PathBuf,
    /// Passed by `cargo bench`; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

/// A table without an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PartName {
    /// SET, GET and open-loop latency against one syncing Redis, and SET against WAITAOF
    Headline,
    /// CPU time of the Raft thread and of all nodes, with I/O threads and without
    IoThreads,
    /// SET with fast and slow syncs and links, against Redis and RAFTKV_OTHER_PROGRAM
    GroupCommit,
    /// Six redis-benchmark workloads, against Redis
    RedisBenchmark,
    /// redis-benchmark's default tests (plain, -P 16 and -3), against Redis
    RedisBenchmarkSuite,
    /// PUT and GET over HTTP by wrk, against etcd
    Wrk,
    /// Throughput with 50 connections on each protocol, against etcd and Redis
    Rates,
    /// Latency at the same fixed rates, against etcd and Redis
    Latency,
    /// Time per command of every family, in pipelines and at two sizes, against Redis
    Commands,
    /// Throughput and latency against the build in RAFTKV_OTHER_PROGRAM; runs only when named
    Builds,
}

/// A SET load of the `group-commit` part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LoadName {
    /// One client
    #[value(name = "1")]
    One,
    /// Four clients
    #[value(name = "4")]
    Four,
    /// 50 clients
    #[value(name = "50")]
    Fifty,
    /// 50 clients with pipelines of 16
    Pipelined,
    /// 10,000 requests a second in an open loop
    Open,
}

/// The parameter that a sweep varies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SweepName {
    All,
    Connections,
    Arrivals,
    Pipeline,
    ValueSize,
    Keys,
    Nodes,
    Mix,
    Syncs,
    Uptime,
}

/// What makes one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Table(PartName),
    Sweep(SweepName),
}

impl Options {
    pub(crate) fn rounds(&self) -> usize {
        self.rounds.into()
    }

    /// Returns what is asked for, in the order of the report.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let nothing = self.parts.is_empty() && self.sweeps.is_empty() && !self.all;
        if self.check && nothing {
            let checked = [PartName::RedisBenchmark, PartName::RedisBenchmarkSuite];
            return checked.map(Part::Table).to_vec();
        }
        if nothing {
            return vec![Part::Table(PartName::Headline)];
        }
        let all = |part| part != PartName::Builds && self.all;
        let tables = PartName::value_variants()
            .iter()
            .filter(|part| all(**part) || self.parts.contains(part));
        let every = self.all || self.sweeps.contains(&SweepName::All);
        let sweeps = SweepName::value_variants()[1..]
            .iter()
            .filter(|sweep| every || self.sweeps.contains(sweep));
        tables.map(|part| Part::Table(*part)).chain(sweeps.map(|part| Part::Sweep(*part))).collect()
    }

    /// Returns how many requests each test of the default suite makes: few, if it is only to be
    /// seen that none has collapsed.
    pub(crate) fn suite_requests(&self) -> Option<u32> {
        self.requests.or(self.check.then_some(10_000))
    }

    /// Returns whom redis-benchmark measures: only what is checked, if that is all that is wanted.
    pub(crate) fn redis_systems(&self) -> Vec<System> {
        let mut systems = vec![System::RedisAlways, System::Raftkv];
        if !self.check {
            systems.extend([System::RaftkvLease, System::RedisReplicated, System::RedisMemory]);
        }
        systems
    }
}
