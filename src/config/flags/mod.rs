//! The flags of `raftkv serve` and `raftkv dev`, by subject. Each module validates its own.

pub(crate) mod archive;
pub(crate) mod common;
pub mod credentials;
pub mod memory;
pub(crate) mod operations;
pub(crate) mod security;
pub(crate) mod shards;
pub mod store;
mod tls;
pub mod units;
pub mod users;
