//! The JSON API over real connections, on a node that is a keyspace in memory.

#[path = "../http_support/mod.rs"]
mod http_support;

mod api;
mod errors;
mod property;
mod rejected;
mod server;
mod writes;
