//! HTTP frontend: a JSON API for curl, scripts and languages without a Redis client.
//!
//! | Request | Effect |
//! |---|---|
//! | `PUT /kv/{key}` | Sets a key; `If-Match` or `If-None-Match` makes it a compare-and-set |
//! | `GET /kv/{key}` | Reads a key, as JSON or as raw bytes |
//! | `DELETE /kv/{key}` | Deletes a key; idempotent |
//! | `GET /kv?prefix=&after=&limit=` | Lists keys in order, one page at a time |
//! | `GET /watch?prefix=&key=&after=` | Streams committed changes as Server-Sent Events |
//! | `POST /command` | Runs a Redis command or a pipeline |
//! | `POST /upstash` | The same, in Upstash's REST protocol |
//! | `GET /openapi.json` | Describes the API |
//! | `POST /txn` | Compares keys, then runs one of two lists of operations |
//! | `GET /status`, `/livez`, `/readyz` | Node status and health probes; need no leader |
//! | `POST /cluster/upgrade`, `/cluster/reset-clock`, `/cluster/skip-entry` | Administration |
//! | `GET /cluster/status`, `/shards` | The members, and the shards; need no leader |
//! | `POST /cluster/join`, `/remove`, `/promote`, `/transfer-leader` | Membership changes |
//! | `GET /backup` | Streams a backup |
//! | `GET /backup/flushes` | Lists the flushes that have a backup |
//! | `GET /export` | Streams an RDB file |
//! | `GET /ui` | The web console |
//!
//! Key requests become batches for the [`Store`](crate::backend::Store), so they are linearizable
//! like Redis commands.
//! A key is the percent-decoded path after `/kv/`, including slashes, and must fit in a request
//! line (64 KiB). Data that is not UTF-8 is sent as base64, in the fields `key_base64` and
//! `value_base64`. Every key route takes `?db=`.
//!
//! Requests that a page of another origin has caused are refused before authentication.
//!
//! Each layer imports only from later ones: `server`, `router`, `openapi`, `upstash`, `watch`,
//! `handlers`, `console`, `idempotency`, `app`, `shards`, `access`, `message`, `schema`, `options`,
//! `departure`.

mod access;
mod app;
mod console;
mod departure;
mod handlers;
mod idempotency;
mod message;
mod openapi;
mod options;
mod router;
mod schema;
mod server;
mod shards;
mod upstash;
mod watch;

pub use console::playground::{Playground, PlaygroundResponse};
pub use handlers::shard_map::{ShardGroup, ShardMap, ShardMember, hash_tag};
pub use options::Options;
pub use router::paths;
pub use server::{REFUSALS, serve, serve_connection, serve_playground};
