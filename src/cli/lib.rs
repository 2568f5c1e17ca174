//! The command line of raftkv: argument parsing, logging, the subcommands and the importer.
//!
//! `raftkv serve` runs a node. The other subcommands are clients of a running cluster, or tools
//! that work on a data directory, a backup or an archive.

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

mod arguments;
pub mod commands;
mod help;
mod import;
mod invocation;
mod log;
mod output;
mod restart;
mod runtime;
#[cfg(test)]
mod tests;
mod tool_config;
mod usage;

use std::sync::LazyLock;

use clap::{Parser, Subcommand};

use commands::{
    archive, backup, certs, cluster, completions, dev, export, inspect, man, recover, restore,
    serve,
};
pub use import::aof;

/// The `--version` text. The commit is on a second line, because scripts parse the first.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = raftkv_support::commit::get().map(|commit| format!("\ncommit {commit}"));
    format!("{}{}", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default())
});

/// A Raft-replicated key-value store that serves the Redis protocol and HTTP.
#[derive(Debug, Parser)]
#[command(name = "raftkv", version, long_version = LONG_VERSION.as_str(), max_term_width = 100)]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node of a cluster, or with --check only check its configuration
    Serve(Box<raftkv_config::ServeArgs>),
    /// Run a local cluster for development, one process per node
    Dev(dev::DevArgs),
    /// Create TLS certificates for nodes and clients, and their CA
    Certs(certs::CertsArgs),
    /// Print and verify a write-ahead log, a snapshot or a backup (read-only)
    Inspect(inspect::InspectArgs),
    /// Administer a running cluster
    Cluster(cluster::ClusterArgs),
    /// Copy all data of a running cluster to a file or to S3
    Backup(backup::BackupArgs),
    /// Restore a node's data directory from a backup or an archive
    Restore(restore::RestoreArgs),
    /// Write all data of a running cluster to an RDB file for Redis or Valkey
    Export(export::ExportArgs),
    /// After quorum loss, start a new cluster from a stopped node's data
    Recover(recover::RecoverArgs),
    /// Copy keys into a running cluster from a backup, an archive, Redis or Valkey
    Import(Box<commands::import::ImportArgs>),
    /// Print the completion script for a shell
    Completions(completions::CompletionsArgs),
    /// Write the manual pages
    Man(man::ManArgs),
    /// Show, verify or search a log archive, or add a full copy of the data to it
    #[command(display_order = 6)]
    Archive(Box<archive::ArchiveArgs>),
    /// Write the configuration and secrets of a secured cluster, or change its nodes or password
    #[command(display_order = 1)]
    Init(commands::init::InitArgs),
    /// Give an application one local address that hides the failure of any node
    #[command(display_order = 1)]
    Proxy(Box<commands::proxy::ProxyArgs>),
    /// Make a starting node go on without the nodes that it waits for, whose data may be lost
    #[command(display_order = 8)]
    ForceStart(commands::force_start::ForceStartArgs),
}

/// Runs the program with the process' arguments, environment and configuration file.
pub fn main() -> std::process::ExitCode {
    invocation::main(|Program { command }| match command {
        Command::Serve(args) => serve::run(*args),
        Command::Dev(args) => dev::run(args),
        Command::Certs(args) => certs::run(&args),
        Command::Inspect(args) => inspect::run(&args),
        Command::Cluster(args) => cluster::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Export(args) => export::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Import(args) => commands::import::run(&args),
        Command::Completions(args) => completions::run(&args, invocation::definition::<Program>()),
        Command::Man(args) => man::run(&args, invocation::definition::<Program>()),
        Command::Archive(args) => archive::run(&args),
        Command::Init(args) => commands::init::run(&args),
        Command::Proxy(args) => commands::proxy::run(&args),
        Command::ForceStart(args) => commands::force_start::run(&args),
    })
}
