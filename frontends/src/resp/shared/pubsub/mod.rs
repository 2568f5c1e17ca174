//! Pub/sub delivery to the subscribers of this node.
//!
//! ```text
//! applied log entry → backlog → match channel and patterns → one mailbox per subscriber → socket
//! ```
//!
//! A subscriber gets every message in log order, or is disconnected.

mod broker;
mod fanout;
mod history;
mod pending;
mod table;

pub(crate) use broker::Broker;
pub(crate) use pending::{PendingChange, PendingChanges};
