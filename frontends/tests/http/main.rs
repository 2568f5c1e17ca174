//! HTTP API tests over real connections, against a mock store.

mod api;
mod command;
mod databases;
mod errors;
mod idempotency;
mod members;
mod openapi;
mod property;
mod rejected;
mod server;
mod txn;
mod writes;

use raftkv_test_support::mock::http as http_support;
