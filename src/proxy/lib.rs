//! The decisions of `raftkv proxy`, which hides the failure of a client's own node.
//!
//! Like the replica, this crate is deterministic: it has no socket and no clock, so the simulator
//! can run it. `src/proxy_server` performs its I/O. docs/internals/proxy.md describes the design.
//!
//! | Module | Job |
//! |---|---|
//! | `conversation` | One client's requests, from one node to the next |
//! | `backpressure`, `redial` | When to read, and when to open a stream |
//! | `queue` | The unanswered commands, and the size of the next request |
//! | `session` | The state that a move repeats or invalidates |
//! | `values` | Finds the ends of RESP values |
//! | [`link`] | The streams of all clients on one connection to a node |
//! | `nodes` | Finds the nodes' addresses, judges the nodes by their probes, and ranks them |
//! | `slots` | The deduplication IDs of the connections |
//! | [`protocol`] | The messages between a proxy and a node |

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

mod backpressure;
mod conversation;
pub mod link;
mod nodes;
pub mod protocol;
mod queue;
mod redial;
mod session;
mod slots;
#[cfg(test)]
mod tests;
mod values;

pub use backpressure::{Backpressure, Memory, Reading};
pub use conversation::{Conversation, Ending, StreamAction, Suspended};
pub use nodes::{Address, KnownNodes, Locator, Move, Nodes, Rank, Route, RunningClock};
pub use redial::Redial;
pub use slots::Slots;
pub use values::strings;
