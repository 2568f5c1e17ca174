//! Effects replication: a script runs once, on the leader, and only its writes are logged.
//!
//! The script runs on a [`speculation`]: a fork of the keyspace with the leader's whole log
//! applied. Its [`host`] runs each command there and records the writes, which become the next log
//! entry. By the Log Matching Property that entry can only commit after the prefix that the script
//! saw, so every replica repeats the writes on the same state. No replica runs the interpreter.

pub(crate) mod cursor;
pub(crate) mod host;
pub(crate) mod sharing;
pub(crate) mod speculation;
pub(crate) mod waiters;
mod watches;
