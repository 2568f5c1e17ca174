//! Storage for raftkv: the write-ahead log, snapshots and the in-memory keyspace.
//!
//! The crate has two halves that do not import each other. The disk half knows no keys, and the
//! [`keyspace`] knows no files.
//!
//! ```
//! use raftkv_storage::types::{Entry, EntryId, HardState, Payload};
//! use raftkv_storage::wal::{Record, Wal, WalOptions};
//!
//! # let dir = tempfile::tempdir()?;
//! let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::new("A".parse()?) };
//! let (mut wal, _) = Wal::open(dir.path(), options.clone())?;
//! let entry = Entry { id: EntryId { term: 1, index: 1 }, payload: Payload::Command("x".into()) };
//! wal.append(&[Record::HardState(HardState { term: 1, vote: None }), Record::Entry(&entry)])?;
//! wal.sync()?;
//! drop(wal);
//!
//! let (_, recovered) = Wal::open(dir.path(), options)?;
//! assert_eq!(recovered.entries, [entry]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Supported API
//!
//! Other programs may use [`wal`] and [`types`], to store the state of a `raftkv::raft::Raft`. All
//! other items are internal to raftkv, and change without notice.

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

mod cluster;
mod disk;
mod encoding;
pub mod keyspace;
pub mod platform;
pub mod types;

pub use cluster::{health, members, outcome, reshard, timeline};
pub use disk::error::Error;
pub use disk::{background, data_dir, error, fs, snapshot, wal};
pub use raftkv_types::random;
