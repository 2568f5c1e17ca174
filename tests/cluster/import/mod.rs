//! `raftkv import` from real Redis and Valkey servers, and from backups.

mod backups;
mod cache;
mod client_writes;
pub(crate) mod content;
mod documents;
mod failover;
mod files;
mod follow;
pub(crate) mod harness;
mod indexes;
mod left_out;
mod replace;
mod scan;
pub(crate) mod shards;
mod switch;
mod undo;
mod versions;
