//! The node: start-up and recovery, serving, and shutdown.
//!
//! [`Node`] embeds one in a program. [`run`] gives it the whole process, as `raftkv serve` does.
//!
//! ```text
//!  RESP, HTTP ──requests──▶              ──writes────▶ disk thread
//!  gRPC       ──messages──▶  event loop  ──messages──▶ transport (Raft, forwarded requests)
//!             ◀──replies───   (driver)   ──work──────▶ worker threads (snapshots, slow commands)
//!                                        ──jobs──────▶ script thread
//! ```
//!
//! The event loop shares its thread, the *Raft thread*, with the traffic between nodes. Client
//! connections run there too, unless the node has I/O threads.

mod backup;
pub mod console;
mod disk;
mod driver;
mod handle;
mod lifecycle;
mod peers;
mod process;
mod requests;
mod servers;
mod shards;
mod shared;
mod spanning;

pub use lifecycle::embedded::{Node, NodeError, StoreHandle};
pub use lifecycle::startup::force::force_start;
pub use lifecycle::startup::restoration::Restart;
pub use lifecycle::startup::voter_list::check_voter_list;
pub use lifecycle::{Stop, run, run_on};
pub use process::host::Host;
