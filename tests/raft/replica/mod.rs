//! Replica tests: Raft, the keyspace and pending requests together, on an in-memory network.

mod blocking;
mod blocking_streams;
mod clocks;
mod long_entries;
mod memory;
mod noop_writes;
mod reports;
mod requests;
