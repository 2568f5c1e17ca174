//! HTTP and JSON: the store for curl, scripts, and any language without a Redis client.
//!
//! | request | does |
//! |---|---|
//! | `PUT /kv/{key}` | sets a key; `If-Match`, `If-None-Match` make it compare-and-set |
//! | `GET /kv/{key}` | reads it, as JSON or as bytes |
//! | `DELETE /kv/{key}` | deletes it; asking twice is no error |
//! | `GET /kv?prefix=&after=&limit=` | lists keys in order, a page at a time |
//! | `GET /status`, `/livez`, `/readyz` | the node as it sees itself; answered without a leader |
//!
//! Every request for keys becomes one batch for [`Kv::execute`](crate::Kv::execute), so it is as
//! linearizable as a Redis command: there is no second path. A key is the percent-decoded bytes of
//! the path after `/kv/`, slashes and all, within what a request line may hold (64 KiB). Text goes
//! as JSON strings; bytes that are not UTF-8 go as base64 in a field whose name says so
//! (`value_base64`, `key_base64`).
//!
//! Cross-site requests cannot write: forms cannot send `PUT` or `DELETE`, scripts need a CORS
//! preflight, which is never granted, and a browser's `PUT` must also name its content type.

mod app;
mod body;
mod error;
mod guard;
mod handlers;
mod options;
mod params;
mod response;
mod router;
mod server;

pub use options::Options;
pub use server::{REFUSALS, serve, serve_connection};
