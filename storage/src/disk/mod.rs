//! Everything that is stored in a data directory: the write-ahead log, snapshots and the vote.
//! It knows nothing about keys.

pub mod background;
pub mod data_dir;
pub mod error;
pub mod fs;
mod read_ahead;
pub mod snapshot;
mod vote;
pub mod wal;
