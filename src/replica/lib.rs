//! The deterministic layers of raftkv above Raft. The simulator runs this crate as a node does.
//!
//! Nothing here uses a socket, a clock or a thread. Only [`persist`] touches a disk, through a file
//! system that the caller provides.
//!
//! | Module | Job |
//! |---|---|
//! | [`requests`] | The request path: group commit, admission, withdrawal and replies |
//! | `event_loop` | Schedules ticks, and detects a pause of the process |
//! | [`persist`] | Makes Raft's state durable, and recovers it |
//! | [`router`] | Forwards the requests of a follower's clients to the leader |
//! | `state_machine` | [`Replica`]: Raft, the keyspace and the pending requests |
//! | `timeline` | Decides which cluster is the real one, and what a starting node does |
//! | [`limits`] | The size limits of requests, entries and buffers |

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

pub mod event_loop;
pub mod limits;
pub mod persist;
pub mod requests;
pub mod router;
mod state_machine;
pub mod timeline;

pub use state_machine::*;
