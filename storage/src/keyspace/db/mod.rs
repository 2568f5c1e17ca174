//! The database: keys, expiry deadlines and cluster state, with their snapshot encoding.
//!
//! Command handlers reach it through a [`reader`] or a [`writer`]. This layer knows no commands.

pub(super) mod audit;
pub(super) mod cache;
pub(super) mod change_recorder;
pub mod changes;
pub(super) mod cluster_state;
pub(super) mod database;
pub(super) mod dedup;
pub(super) mod defragment;
pub(super) mod feed;
pub(super) mod idempotency;
pub(super) mod imports;
pub(super) mod indexes;
pub(super) mod item;
pub(super) mod key_id;
pub(super) mod level;
pub(super) mod limits;
pub(super) mod lookups;
pub(super) mod messages;
pub(super) mod ordered;
pub(super) mod profile;
pub(super) mod reader;
mod record;
pub(super) mod scratch;
pub(super) mod scripts;
pub(super) mod settings;
pub(super) mod shard;
pub(super) mod snapshot;
pub(super) mod tables;
pub(super) mod touches;
pub(super) mod trie;
pub(super) mod writer;
