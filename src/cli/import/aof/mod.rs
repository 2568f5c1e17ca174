//! Redis' command log: the append-only file (AOF) and the replication stream, which share a format.
//!
//! [`Reader`] turns that log into [`Operation`]s for `raftkv import`, and [`manifest`] lists the
//! files of an AOF directory. The input is untrusted, and memory use is bounded whatever it claims.

mod commands;
pub mod manifest;
mod operation;
mod reader;
mod search;
mod shards;

pub use commands::{Error, Limits};
pub use operation::{LibraryChange, Operation};
pub use reader::{Reader, Unit};
pub(crate) use search::IndexChange;
