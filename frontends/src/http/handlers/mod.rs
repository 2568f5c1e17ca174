//! HTTP request handlers: keys, node status, administration and the console.

pub(super) mod activity;
pub(super) mod admin;
pub(super) mod backup;
pub(super) mod command;
mod commands;
mod conditions;
pub(super) mod console;
pub(super) mod console_keys;
mod documents;
pub(super) mod import;
pub(super) mod kv;
pub(super) mod members;
pub(super) mod metrics;
pub(super) mod reshard;
pub(super) mod shard_map;
pub(super) mod status;
pub(super) mod txn;
