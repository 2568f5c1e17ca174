//! Comparison benchmark: raftkv, Redis and etcd under the same loads, interleaved on one machine.
//!
//! `cargo bench --bench compare` needs `redis-server` and `redis-benchmark` on the PATH; Redis 8,
//! `etcd` and `wrk` are optional. On a shared machine only the ratios are meaningful. See
//! [`Options`] for the flags.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod common;
mod compare {
    pub(crate) mod commands;
    pub(crate) mod default_suite;
    pub(crate) mod group_commit;
    pub(crate) mod headline;
    pub(crate) mod io_threads;
    pub(crate) mod options;
    pub(crate) mod plot;
    pub(crate) mod redis_benchmark;
    pub(crate) mod results;
    pub(crate) mod sweep;
    pub(crate) mod tables;
    pub(crate) mod wrk;
}

use clap::Parser;

use crate::common::Fallible;
use crate::common::machine::Machine;
use crate::common::report::{Row, Table};
use crate::compare::options::{Options, Part, PartName};
use crate::compare::{
    default_suite, group_commit, headline, io_threads, redis_benchmark, results, sweep, tables, wrk,
};

fn main() -> Fallible<()> {
    let options = Options::parse();
    let machine = Machine::this()?;
    println!("{}\n", machine.sentence());
    let mut collapsed = Vec::new();
    for part in options.parts() {
        let table = measure(part, &options)?;
        if table.rows.is_empty() {
            continue;
        }
        println!("{}", table.markdown());
        // After each part, so that one that fails costs nothing of those before it.
        results::write(&options, &machine, &table)?;
        if options.check {
            collapsed.extend(lastingly_collapsed(part, &table, &options)?);
        }
    }
    eprintln!("results are in {}", options.results.display());
    if !collapsed.is_empty() {
        return Err(format!("collapsed: {}", collapsed.join("; ")).into());
    }
    Ok(())
}

/// Returns what has collapsed, and is no better when it is all measured once more: on a machine
/// that others share, whatever is measured at the wrong moment looks like that.
fn lastingly_collapsed(part: Part, table: &Table, options: &Options) -> Fallible<Vec<String>> {
    let first: Vec<String> = table.rows.iter().filter_map(Row::collapsed).collect();
    if first.is_empty() {
        return Ok(first);
    }
    let again = measure(part, options)?;
    println!("Once more, because of {}:\n\n{}", first.join("; "), again.markdown());
    // The rows of a part are the same each time.
    let rows = table.rows.iter().zip(&again.rows).filter(|(row, _)| row.collapsed().is_some());
    Ok(rows.filter_map(|(_, row)| row.collapsed()).collect())
}

fn measure(part: Part, options: &Options) -> Fallible<Table> {
    let mut table = match part {
        Part::Table(PartName::Headline) => headline::table(options),
        Part::Table(PartName::IoThreads) => io_threads::table(options),
        Part::Table(PartName::GroupCommit) => group_commit::table(options),
        Part::Table(PartName::RedisBenchmark) => {
            let systems = options.redis_systems();
            redis_benchmark::table(&systems, options.rounds(), options.requests)
        }
        Part::Table(PartName::RedisBenchmarkSuite) => {
            default_suite::table(options.rounds(), options.suite_requests())
        }
        Part::Table(PartName::Wrk) => wrk::table(options.rounds(), options.seconds),
        Part::Table(PartName::Rates) => tables::rates(options.rounds(), options.seconds),
        Part::Table(PartName::Latency) => tables::latency(options.rounds(), options.seconds),
        Part::Table(PartName::Builds) => tables::builds(options.rounds(), options.seconds),
        Part::Table(PartName::Commands) => compare::commands::report(options),
        Part::Sweep(name) => sweep::table(name, options),
    }?;
    results::compare_with_published(&mut table)?;
    Ok(table)
}
