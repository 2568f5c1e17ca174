//! raftkv: a Raft-replicated key-value store that serves the Redis protocol and HTTP.
//!
//! A program can run nodes of its own, and send them commands without a socket:
//!
//! ```
//! use raftkv::{Config, Node, Reply};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> anyhow::Result<()> {
//! # let data_dir = tempfile::tempdir()?;
//! let node = Node::start(Config::builder("A", &data_dir).build()?).await?;
//! node.wait_until_ready().await?;
//! assert_eq!(node.store().command(["INCRBY", "visits", "2"]).await?, Reply::Integer(2));
//! node.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `docs/examples` has a cluster of three nodes, and a replicated counter on [`raft`] alone.
//!
//! # Supported API
//!
//! | Purpose | Items |
//! |---|---|
//! | Embed a node | [`Node`], [`NodeError`], [`StoreHandle`], [`Reply`], [`CommandError`] |
//! | Configure it | [`Config::builder`], [`config::ConfigBuilder`], [`config::ServeArgs`] |
//! | Give it the whole process | [`node::run`], [`cli::main`], [`allocator::Allocator`] |
//! | Replicate another state machine | [`raft::Raft`], [`raft::Ready`], the rest of [`raft`] |
//! | Store Raft's state | [`raftkv_storage::wal`] |
//!
//! # Layers
//!
//! Each folder of `src` is a crate, and uses only those below it. Start reading at [`raft`].
//!
//! | Folder | Job |
//! |---|---|
//! | `cli` | The subcommands and the importer |
//! | `node` | The process: the event loop that feeds the replica, its threads and its servers |
//! | `proxy_server` | The sockets and timers of `raftkv proxy` |
//! | `transport`, `api_client` | Connections to other nodes, by gRPC and by the HTTP API |
//! | `lua` | The script engine |
//! | `config`, `archive`, `tls` | Flags and files; backups and the log archive; certificates |
//! | `support` | Tasks, listeners, addresses and text files |
//! | `proxy` | The proxy's protocol and its decisions. Deterministic, and simulated |
//! | `replica` | Raft, the keyspace and the pending requests. Deterministic, and simulated |
//! | `raft` | The consensus algorithm. It has no clock, disk, network or keys |
//!
//! These crates are internal: use them through this one. Beside them are [`raftkv_storage`] (state
//! machine and disk) and [`raftkv_frontends`] (RESP and HTTP).

pub use raftkv_frontends::local::CommandError;
#[doc(inline)]
pub use raftkv_raft as raft;
pub use raftkv_storage::keyspace::Reply;

pub use config::Config;
pub use node::{Node, NodeError, StoreHandle};

/// The global allocator of the `raftkv` program, and the release of its free memory.
pub mod allocator {
    pub use raftkv_storage::platform::allocator::*;
}

/// The command line. [`cli::main`] runs it.
pub mod cli {
    pub use raftkv_cli::main;
}

/// Node configuration. [`Config::builder`] and [`config::ServeArgs`] both produce a [`Config`].
pub mod config {
    pub use raftkv_config::{Config, ConfigBuilder, ConfigError, ServeArgs};
    pub use raftkv_support::routing::Routing;
}

/// The node. [`Node`] embeds one in a program, and [`node::run`] gives it the whole process.
pub mod node {
    pub use raftkv_node::{Node, NodeError, Stop, StoreHandle, run};
}
