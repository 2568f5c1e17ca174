//! Redis protocol (RESP2 and RESP3) frontend.
//!
//! In redirect mode the Raft group appears as a Redis Cluster with one shard. The leader is the
//! master of all slots, the followers are its replicas, and `MOVED` points to the leader. In
//! forward mode every node appears as a standalone primary; see [`Routing`](crate::Routing).
//!
//! *Data commands* go to the [`Store`](crate::backend::Store). *Session commands*, such as PING,
//! CLIENT and INFO, are implemented here. Each layer imports only from those below it:
//!
//! | Module | Job |
//! |---|---|
//! | `script_syntax` | Shebang lines, flags and arguments of scripts |
//! | [`sentinel`] | The Sentinel port |
//! | `server` | Accept loop and shutdown |
//! | [`link`] | The I/O of a link, which carries the connections of a proxy's clients |
//! | `connection` | The read loop and socket I/O of one client |
//! | `dispatch` | The command dispatcher, which writes to a reply sink; every frontend uses it |
//! | `commands` | Session commands |
//! | `session` | Per-connection state |
//! | `shared` | Server-wide state: client registry, statistics, tracking table, pub/sub, pause |
//! | [`errors`], `options` | Error replies and limits |
//! | `codec` | Wire format: [`scanner`], [`encode`] |

mod codec;
mod commands;
mod connection;
mod dispatch;
pub mod errors;
pub mod link;
mod options;
pub mod script_syntax;
pub mod sentinel;
mod server;
mod session;
mod shared;

pub use codec::{encode, scanner};
pub use commands::acl::check_command_name;
pub use commands::command::differences;
pub use options::Options;
pub use server::{Server, serve};
