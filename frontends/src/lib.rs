//! Client protocols: the Redis protocol ([`resp`]), HTTP with JSON ([`http`]), and calls from the
//! same process ([`local`]).
//!
//! A frontend parses requests into a [`Batch`](raftkv_storage::keyspace::command::Batch) and
//! encodes the replies. It contains no Raft logic: leadership and linearizability are enforced
//! behind the [`backend::Store`] trait, on one path for all frontends.
//!
//! ```
//! use raftkv_frontends::resp::encode::{Protocol, encode};
//! use raftkv_storage::keyspace::Reply;
//!
//! let mut output = bytes::BytesMut::new();
//! encode(Reply::Array(vec![Reply::Integer(1), Reply::Null]), Protocol::Resp3, &mut output);
//! assert_eq!(output, "*2\r\n:1\r\n_\r\n");
//! ```
//!
//! # Supported API
//!
//! | Purpose | Items |
//! |---|---|
//! | The store behind the servers | [`backend`] |
//! | Serve it | [`resp::serve`], [`resp::Server`], [`resp::sentinel`], [`http::serve`] |
//! | Limits and TLS | [`resp::Options`], [`http::Options`], [`tls::Acceptor`] |
//! | A node's state | [`Cluster`], [`Member`], [`Role`], [`Routing`], [`Health`] |
//! | Errors | [`Error`], [`Unavailable`], [`local::CommandError`] |
//! | The RESP codec | [`resp::encode`], [`resp::scanner`] |
//!
//! The other items are public for the `raftkv` crate and the tests. They stay compatible, but are
//! not designed for other programs.

pub mod access;
pub mod address;
// Public only for the node.
#[doc(hidden)]
pub mod availability;
pub mod backend;
#[doc(hidden)]
pub mod barrier;
mod cluster;
mod command_request;
// Public only for the binary.
#[doc(hidden)]
pub mod commit;
pub mod console;
mod deprecated;
mod freshness;
pub mod http;
mod large;
pub mod local;
mod login;
pub mod metrics;
mod placement;
pub mod rate_limit;
mod readiness;
pub mod resp;
pub mod script_monitor;
// Public only for the script engine and the importer.
#[doc(hidden)]
pub mod script_syntax;
// Public only for the node.
#[doc(hidden)]
pub mod shards;
// Public only for the node.
#[doc(hidden)]
pub mod sites;
mod status;
pub mod subscriptions;
// Public only for the node.
#[doc(hidden)]
pub mod task;
pub mod text;
pub mod tls;
mod topology;
// Public only for the command line.
#[doc(hidden)]
pub mod verdict;
pub mod watchers;

pub use raftkv_storage::health::{AdminAction, Alarm, Health, PeerHealth};
pub use raftkv_storage::members::{Addresses, ClusterStatus, MemberRequest, MemberStatus};
pub use raftkv_storage::outcome::{Error, Unavailable};

pub use backend::{Observer, Pending, Routing, SessionCalls};
pub use cluster::{Cluster, Member, Role};
pub use command_request::CommandRequest;
#[allow(deprecated, reason = "re-export")]
pub use deprecated::{Kv, pace};
pub use status::{Follower, Followers, Lease, PeerStatus, Status};
