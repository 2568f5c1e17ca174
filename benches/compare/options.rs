//! Command-line options of the comparison benchmark.

use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};

use crate::common::load::Load;
use crate::common::peers::System;

const SWEEP: &str = "Sweep (measures each combination of the lists)";

/// Compares raftkv with Redis, etcd or itself. Ratios divide a row's first system by each other.
#[derive(Parser)]
#[command(name = "compare")]
pub(crate) struct Options {
    /// The parts to run
    #[arg(long = "part", value_name = "PART", value_delimiter = ',', default_value = "headline")]
    pub(crate) parts: Vec<Part>,
    /// Measurements of each system per row; the median is reported [3 with `headline`]
    #[arg(long, default_value = "5", default_value_if("smoke", "true", "1"))]
    #[arg(default_value_if("parts", "headline", "3"), value_parser = value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
    /// Duration of one measurement [1s with `headline`]
    #[arg(long, default_value = "1500ms", default_value_if("smoke", "true", "200ms"))]
    #[arg(default_value_if("parts", "headline", "1s"), value_parser = humantime::parse_duration)]
    time: Duration,
    /// Only check that the benchmark runs: one round of 200 ms
    #[arg(long, conflicts_with = "publish")]
    pub(crate) smoke: bool,
    /// Write the results of `headline` and `proxy` into the manual
    #[arg(long)]
    pub(crate) publish: bool,
    /// Nodes in `commands` [default: 1] and `sweep` [default: 3]
    #[arg(long, value_parser = value_parser!(u8).range(1..=7))]
    pub(crate) nodes: Option<u8>,
    /// Numbers of keys in `cache`, `listing`, `shards`, `reshard` and `sweep`
    #[arg(long, value_delimiter = ',', default_value = "100000")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    pub(crate) keys: Vec<u64>,
    /// Numbers of fields of a hash that keeps changing in `reshard`; each adds a row
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(1..))]
    pub(crate) fields: Vec<u64>,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,

    /// The systems to compare
    #[arg(long, help_heading = SWEEP, value_delimiter = ',', default_value = "raftkv,redis")]
    pub(crate) systems: Vec<System>,
    /// Numbers of clients in a closed loop
    #[arg(long, help_heading = SWEEP, value_delimiter = ',', default_value = "50")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pub(crate) clients: Vec<u32>,
    /// Pipelines per second in an open loop, instead of --clients
    #[arg(long, help_heading = SWEEP, value_delimiter = ',', conflicts_with = "clients")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pub(crate) rate: Vec<u32>,
    /// Requests per pipeline
    #[arg(long, help_heading = SWEEP, value_delimiter = ',', default_value = "1")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub(crate) pipeline: Vec<u16>,
    /// Value sizes
    #[arg(long, help_heading = SWEEP, value_delimiter = ',', default_value = "64")]
    pub(crate) value_bytes: Vec<usize>,
    /// Use raftkv's HTTP API instead of RESP
    #[arg(long, help_heading = SWEEP)]
    pub(crate) http: bool,
    /// Time added to a round trip between servers
    #[arg(long, help_heading = SWEEP, default_value = "0ms")]
    #[arg(value_parser = humantime::parse_duration)]
    pub(crate) round_trip: Duration,
    /// Time added to each sync
    #[arg(long, help_heading = SWEEP, default_value = "0ms")]
    #[arg(value_parser = humantime::parse_duration)]
    pub(crate) sync: Duration,
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Part {
    /// The table and the plot of docs/reference/performance.md; about six minutes
    Headline,
    /// Time per command of every family, in pipelines and at two sizes, against Redis
    Commands,
    /// JSON.SET of one field in a document of 1 MB against one of 1 KB
    Json,
    /// PUBLISH to 100 subscribers, against Redis
    Pubsub,
    /// From a push to the reply of a waiting BRPOP, against Redis and RAFTKV_OTHER_PROGRAM, if set
    Wakeup,
    /// Compare-and-swap over HTTP, against etcd
    Txn,
    /// Pages of a prefix listing, against etcd
    Listing,
    /// Events for 1,000 watchers, against etcd
    Watch,
    /// This build against the one in RAFTKV_OTHER_PROGRAM and Redis; also HTTP and forward mode
    Builds,
    /// The leader's instructions and estimated cycles per request, against Redis; needs valgrind
    Instructions,
    /// Four I/O threads against two and one
    IoThreads,
    /// A forwarding follower against the leader
    Forward,
    /// raftkv proxy against Redis, HAProxy, no proxy and any RAFTKV_OTHER_PROGRAM; needs HAProxy
    Proxy,
    /// A restricted user against none
    Acl,
    /// TLS against plaintext
    Tls,
    /// With an archive in a local directory against without
    Archive,
    /// The hit rate against Redis' allkeys-lru, and SET at the memory limit against below it
    Cache,
    /// Three shards against one group: data, idle traffic and instructions; needs valgrind
    Shards,
    /// Resharding under writes: the clients' pause, the total time and the command's memory
    Reshard,
    /// A standby site 80 ms away: write latency against none, its lag, and the pause of a switch
    Sites,
    /// SET, GET and both, with the systems and parameters below
    Sweep,
}

impl Options {
    pub(crate) fn load(&self) -> Load {
        Load::plain(self.time)
    }
}
