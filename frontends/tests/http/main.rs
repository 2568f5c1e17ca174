//! The JSON API over real connections, on a node that is a keyspace in memory.

mod api;
mod errors;
mod property;
mod rejected;
mod server;
mod writes;

use raftkv_test_support::mock::http as http_support;
