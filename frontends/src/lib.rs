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
//! Other programs may use [`Role`]. The `raftkv` crate exports the other types that an embedded
//! node needs. All other items are internal to raftkv, and change without notice.

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

pub mod backend;
mod cluster;
pub mod http;
mod large;
pub mod local;
mod login;
pub mod resp;
mod services;

pub use raftkv_storage::health::{AdminAction, Alarm, Health, PeerHealth};
pub use raftkv_storage::members::{Addresses, ClusterStatus, MemberRequest, MemberStatus};
pub use raftkv_storage::outcome::{Error, Unavailable};

pub use backend::command_request::CommandRequest;
pub use backend::{Observer, Pending, Routing, SessionCalls, barrier};
pub use cluster::status::{Follower, Followers, Lease, PeerStatus, Status};
pub use cluster::{
    Cluster, Member, Role, activity, availability, memory_profile, shards, sites, successor,
    verdict,
};
pub use login::log_in_node;
pub use resp::script_syntax;
pub use services::{
    access, console, disruptions, metrics, profilers, proxies, script_monitor, subscriptions,
    watchers,
};
