//! Steady-state benchmarks: snapshots, restarts and new nodes with much data, memory use, backup
//! and restore, and search.
//!
//! See `cargo bench --bench steady -- --help`. The nodes and the clients share this machine's
//! cores, so one node's background work slows them all.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod common;
mod steady {
    pub(crate) mod archive;
    pub(crate) mod backup;
    pub(crate) mod disk;
    pub(crate) mod large_index;
    pub(crate) mod memory;
    pub(crate) mod ranking;
    pub(crate) mod redundancy;
    pub(crate) mod scale;
    pub(crate) mod search;
    pub(crate) mod servers;
}

use clap::{Parser, ValueEnum, value_parser};

use crate::common::Fallible;
use crate::common::machine::describe;
use crate::common::report::publish;
use crate::steady::{
    archive, backup, disk, large_index, memory, ranking, redundancy, scale, search,
};

/// Measures raftkv with much data.
#[derive(Parser)]
#[command(name = "steady")]
struct Options {
    /// The parts to run
    #[arg(long = "part", value_name = "PART", value_delimiter = ',', default_value = "scale")]
    parts: Vec<Part>,
    /// Data sizes in gigabytes [default: 0.6,6 in `scale`, 2 in `redundancy`, and 1 elsewhere]
    #[arg(long, value_delimiter = ',', value_parser = parse_gigabytes)]
    gigabytes: Vec<f64>,
    /// Nodes in `scale`, before one is added; each holds all data in memory
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=6))]
    nodes: u8,
    /// Write the results of `scale` and `redundancy` into docs/reference/performance.md
    #[arg(long)]
    publish: bool,
    /// Number of backups to measure
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Index sizes [default: 100000,1000000 in `ranking`, and 1000000 in `large-index`]
    #[arg(long, value_delimiter = ',')]
    documents: Vec<usize>,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// Writes during a snapshot and while a node is added, and a restart against Redis
    Scale,
    /// The restart and the replacement of a follower, compared with Redis
    Redundancy,
    /// Disk bytes for each byte of large values, compared with Redis
    Disk,
    /// Memory for a million keys, compared with Redis
    Memory,
    /// Memory for each element of the common types, compared with Redis
    Elements,
    /// Tag queries at two index sizes, and vector search against NumPy
    Search,
    /// Ranked text search at each index size, against SQLite's FTS5
    Ranking,
    /// Building a search index with and without slow commits, and dropping it with its documents
    LargeIndex,
    /// Backup and restore, compared with Redis' SAVE and load
    Backup,
    /// Replay of the log archive against the rate of its writes, and the writes that it lacks
    Archive,
}

fn parse_gigabytes(text: &str) -> Result<f64, &'static str> {
    let size = text.parse().ok().filter(|size| (0.001..=1_000.0).contains(size));
    size.ok_or("expected a number from 0.001 to 1000")
}

fn main() -> Fallible<()> {
    let Options { parts, gigabytes, nodes, rounds, documents, publish: publishes, .. } =
        Options::parse();
    let sizes = |default: &'static [f64]| if gigabytes.is_empty() { default } else { &gigabytes };
    let counts =
        |default: &'static [usize]| if documents.is_empty() { default } else { &documents };
    println!("{}", describe()?);
    let report = |name, table: String| {
        println!("\n{table}");
        if publishes { publish("docs/reference/performance.md", name, &table) } else { Ok(()) }
    };
    parts.iter().try_for_each(|part| match part {
        Part::Scale => report("steady", scale::measure_scale(sizes(&[0.6, 6.0]), nodes.into())?),
        Part::Redundancy => sizes(&[2.0])
            .iter()
            .try_for_each(|it| report("redundancy", redundancy::measure_redundancy(*it)?)),
        Part::Disk => sizes(&[1.0]).iter().copied().try_for_each(disk::measure_disk),
        Part::Elements => memory::measure_elements(),
        Part::Archive => archive::measure_replay(sizes(&[0.1, 1.0])).and(archive::measure_loss()),
        Part::Memory => memory::measure_memory(),
        Part::Search => search::measure_search(),
        Part::Ranking => ranking::measure_ranking(counts(&[100_000, 1_000_000])),
        Part::LargeIndex => {
            counts(&[1_000_000]).iter().copied().try_for_each(large_index::measure_large_index)
        }
        Part::Backup => sizes(&[1.0]).iter().try_for_each(|it| backup::measure_backup(*it, rounds)),
    })
}
