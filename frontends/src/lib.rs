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
//! | The store behind the servers | [`backend`], [`access`], [`metrics`], [`script_monitor`] |
//! | Serve it | [`resp::serve`], [`resp::Server`], [`resp::sentinel`], [`http::serve`] |
//! | Limits and TLS | [`resp::Options`], [`http::Options`], [`tls::Acceptor`] |
//! | A node's state | [`Cluster`], [`Member`], [`Role`], [`Routing`], [`Health`] |
//! | Errors | [`Error`], [`Unavailable`], [`local::CommandError`] |
//! | The RESP codec | [`resp::encode`], [`resp::scanner`] |
//!
//! Hidden items are public for the node and the tests. The released ones stay compatible, but are
//! not designed for other programs.

pub mod backend;
mod cluster;
mod deprecated;
pub mod http;
pub mod local;
mod login;
pub mod resp;
mod services;
mod support;
pub mod tls;

pub use raftkv_storage::health::{AdminAction, Alarm, Health, PeerHealth};
pub use raftkv_storage::members::{Addresses, ClusterStatus, MemberRequest, MemberStatus};
pub use raftkv_storage::outcome::{Error, Unavailable};

pub use backend::command_request::CommandRequest;
pub use backend::{Observer, Pending, Routing, SessionCalls};
pub use cluster::status::{Follower, Followers, Lease, PeerStatus, Status};
pub use cluster::{Cluster, Member, Role};
#[allow(deprecated, reason = "re-export")]
pub use deprecated::{Kv, pace};
pub use services::{access, metrics, script_monitor};
#[doc(hidden)]
pub use {
    backend::barrier,
    cluster::{availability, shards, sites, successor},
    login::log_in_node,
    raftkv_storage::verdict,
    resp::script_syntax,
    services::{console, disruptions, subscriptions, watchers},
    support::{address, commit, contain, idle, rate_limit, resolver, task, text, vital},
};
