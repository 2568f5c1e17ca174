//! The subcommands that need no Raft, and the parsing, logging and output of all subcommands.

pub mod archive;
pub mod backup;
pub mod certs;
pub mod cluster;
pub mod completions;
pub mod dev;
pub mod export;
mod help;
pub mod import;
pub mod invocation;
pub mod log;
pub mod man;
pub mod output;
mod remote;
pub mod restore;
mod runtime;
mod target;
mod usage;
