//! Typed requests: build batches of internal commands, so callers need not know their arguments.
//!
//! The handlers are in [`crate::keyspace::commands::internal`].

pub(crate) mod admin;
pub(crate) mod http;
pub(crate) mod import;
mod part;
mod settings;
pub(crate) mod sizes;
pub(crate) mod slots;
pub(crate) mod txn;
pub(crate) mod watch;
