//! Comparison benchmark: raftkv, Redis and etcd under the same loads, interleaved on one machine.
//!
//! See `cargo bench --bench compare -- --help` and docs/reference/performance.md. On a shared
//! machine only the ratios are meaningful.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod common;
mod compare {
    pub(crate) mod bullmq;
    pub(crate) mod cache;
    pub(crate) mod commands;
    pub(crate) mod documents;
    pub(crate) mod etcd {
        pub(crate) mod listing;
        pub(crate) mod transactions;
        pub(crate) mod watch;
    }
    pub(crate) mod fan_out;
    pub(crate) mod headline;
    pub(crate) mod instructions;
    pub(crate) mod options;
    pub(crate) mod plot;
    pub(crate) mod proxy;
    pub(crate) mod reshard;
    pub(crate) mod shards;
    pub(crate) mod sites;
    pub(crate) mod sweep;
    pub(crate) mod variants;
    pub(crate) mod wakeup;
    pub(crate) mod workloads;
}

use clap::Parser;

use crate::common::Fallible;
use crate::common::machine::describe;
use crate::compare::options::{Options, Part};
use crate::compare::{
    cache, commands, documents, etcd, fan_out, headline, instructions, proxy, reshard, shards,
    sites, sweep, variants, wakeup,
};

fn main() -> Fallible<()> {
    let options = &Options::parse();
    println!("{}", describe()?);
    options.parts.iter().try_for_each(|part| match part {
        Part::Headline => headline::compare(options),
        Part::Commands => commands::compare(options),
        Part::Json => documents::compare(options),
        Part::Pubsub => fan_out::compare(options),
        Part::Wakeup => wakeup::compare(options),
        Part::Txn => etcd::transactions::compare(options),
        Part::Listing => etcd::listing::compare(options),
        Part::Watch => etcd::watch::compare(options),
        Part::Builds => variants::builds(options),
        Part::Instructions => instructions::compare(),
        Part::IoThreads => variants::io_threads(options),
        Part::Forward => variants::forward(options),
        Part::Proxy => proxy::compare(options),
        Part::Acl => variants::acl(options),
        Part::Tls => variants::tls(options),
        Part::Archive => variants::archive(options),
        Part::Cache => cache::compare(options),
        Part::Shards => shards::compare(options),
        Part::Reshard => reshard::compare(options),
        Part::Sites => sites::compare(options),
        Part::Sweep => sweep::compare(options),
    })
}
