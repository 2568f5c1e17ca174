//! The command-line interface, with one module per subcommand.

mod archive;
pub mod backup;
pub mod certs;
pub mod cluster;
pub mod completions;
pub mod dev;
pub mod export;
mod help;
pub mod import;
pub mod inspect;
mod invocation;
mod log;
pub mod man;
mod output;
pub mod recover;
mod remote;
pub mod restore;
mod runtime;
pub mod serve;
mod stdin;
mod target;
mod usage;

use clap::{Parser, Subcommand};

/// A Raft-replicated key-value store that serves the Redis protocol and HTTP.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
pub struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one node of a cluster
    Serve(Box<crate::config::ServeArgs>),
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
    /// Create the data directory of a new one-node cluster from a backup or an archive
    Restore(restore::RestoreArgs),
    /// Write all data of a running cluster to an RDB file for Redis or Valkey
    Export(export::ExportArgs),
    /// After quorum loss, turn a stopped node into a new one-node cluster
    Recover(recover::RecoverArgs),
    /// Copy keys into a running cluster from a backup, an archive, Redis or Valkey
    Import(Box<import::ImportArgs>),
    /// Print the completion script for a shell
    Completions(completions::CompletionsArgs),
    /// Write the manual pages
    Man(man::ManArgs),
}

/// A Raft-replicated key-value store that serves the Redis protocol and HTTP.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
struct Program {
    #[command(subcommand)]
    command: AnyCommand,
}

// `Command` is public and exhaustive, so further subcommands go here.
#[derive(Debug, Subcommand)]
enum AnyCommand {
    #[command(flatten)]
    Public(Box<Command>),
    /// Show, verify or search a log archive (read-only)
    #[command(display_order = 6)]
    Archive(Box<archive::ArchiveArgs>),
}

/// Runs the program with the process' arguments, environment and configuration file.
#[must_use]
pub fn main() -> std::process::ExitCode {
    invocation::main(|Program { command }| match command {
        AnyCommand::Public(command) => Cli { command: *command }.run(),
        AnyCommand::Archive(args) => archive::run(&args),
    })
}

impl Cli {
    /// Runs the subcommand.
    pub fn run(self) -> anyhow::Result<()> {
        match self.command {
            Command::Serve(args) => serve::run(*args),
            Command::Dev(args) => dev::run(args),
            Command::Certs(args) => certs::run(&args),
            Command::Inspect(args) => inspect::run(&args),
            Command::Cluster(args) => cluster::run(&args),
            Command::Backup(args) => backup::run(&args),
            Command::Restore(args) => restore::run(&args),
            Command::Export(args) => export::run(&args),
            Command::Recover(args) => recover::run(&args),
            Command::Import(args) => import::run(&args),
            Command::Completions(args) => {
                completions::run(&args, invocation::definition::<Program>())
            }
            Command::Man(args) => man::run(&args, invocation::definition::<Program>()),
        }
    }
}
