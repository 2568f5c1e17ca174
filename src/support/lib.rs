//! Plumbing that the frontends, the node and the tools share. None of it knows about Raft or keys.
//!
//! | Modules | Job |
//! |---|---|
//! | [`task`], [`vital`], [`contain`], [`idle`] | Tasks, their panics, and their runtimes |
//! | [`accept`], [`tls`], [`rate_limit`] | Listeners, and streams with or without TLS |
//! | [`address`], [`resolver`], [`routing`] | Addresses and host names |
//! | [`text`], [`inline`] | Files and lines that operators write |
//! | [`parameters`] | The names and types of the parameters of CONFIG SET |
//! | [`commit`] | The git commit of the running program |

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

pub mod accept;
pub mod address;
pub mod commit;
pub mod contain;
pub mod idle;
pub mod parameters;
pub mod rate_limit;
pub mod resolver;
pub mod routing;
pub mod task;
pub mod text;
pub mod tls;
pub mod vital;

pub use text::inline;
