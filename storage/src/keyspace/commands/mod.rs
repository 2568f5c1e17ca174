//! Command specs and handlers, by family, and the [`table`] that indexes them.
//!
//! To add a command, add one spec and one handler to its family; see
//! `docs/internals/contributing.md`. A
//! write handler must be deterministic, and must finish its checks before its first change, because
//! an error reply rolls nothing back. It also publishes its keyspace notifications; see [`events`].

mod bitmaps;
mod dump;
mod elements;
mod events;
mod expire;
pub(crate) mod generic;
mod geo;
mod hashes;
mod hyperloglog;
pub(super) mod internal;
mod json;
mod lists;
mod pubsub;
mod scan;
pub(super) mod scripting;
pub(super) mod search;
mod server;
mod session;
mod sets;
mod sort;
pub(super) mod streams;
mod strings;
pub(super) mod table;
mod timeout;
mod zsets;
