//! The subcommands that need no Raft, and the parsing and logging of all subcommands.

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
mod remote;
mod reshard;
pub mod restart;
pub mod restore;
mod stored;
mod target;
mod usage;
pub mod writes;

pub use crate::output;
use crate::runtime;
