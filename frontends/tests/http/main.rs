//! HTTP API tests over real connections, against a mock store.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod api;
mod command;
mod common;
mod databases;
mod documents;
mod errors;
mod idempotency;
mod login;
mod members;
mod openapi;
mod panics;
mod property;
mod rejected;
mod server;
mod txn;
mod unsupported;
mod upstash;
mod writes;

use raftkv_test_mock::http as http_support;
