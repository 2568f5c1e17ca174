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
//! | Purpose | Items |
//! |---|---|
//! | Write-ahead log | [`wal::Wal`], [`wal::WalOptions`], [`wal::Record`], [`wal::Recovered`] |
//! | Raft's ids, entries and configurations | [`types`] |
//! | Snapshot files | [`snapshot`] |
//! | The lock, identity and vote of a node | [`data_dir::DataDir`] |
//! | Redis' state machine | [`keyspace::Keyspace`], [`keyspace::View`], [`keyspace::command`] |
//! | Replies and errors | [`keyspace::Reply`], [`outcome::Error`] (requests), [`Error`] (disk) |
//! | A node's reports | [`health`], [`members`], [`timeline`] |
//!
//! [`fs`] abstracts the file system beneath them. Hidden items are public for the crates above this
//! one, and for the tests. The released ones stay compatible, but are not designed for other
//! programs.

mod cluster;
mod deprecated;
mod disk;
mod encoding;
pub mod keyspace;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod platform;
pub mod types;

pub use cluster::{health, members, outcome, timeline};
#[doc(hidden)]
pub use cluster::{reshard, verdict};
#[doc(hidden)]
pub use disk::background;
pub use disk::error::Error;
pub use disk::{data_dir, error, fs, snapshot, wal};
#[doc(hidden)]
pub use raftkv_types::random;
