//! Session commands: the connection and server commands that the frontend implements itself.
//!
//! They work on any node and without a leader. The exceptions call the store: `CONFIG SET
//! maxmemory`, and the CLUSTER subcommands that count or list keys.

mod basic;
mod caching;
pub(super) mod classify;
mod client;
mod cluster;
pub(super) mod command;
mod config;
mod hello;
mod help;
mod info;
pub(super) mod outcome;
mod wait;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;

use help::{MEMORY_HELP, OBJECT_HELP, XGROUP_HELP, XINFO_HELP, help};
use outcome::Outcome;

use super::session::Session;
use super::shared::Shared;
use super::shared::registry::Client;

/// Runs a session command whose arity has been checked.
pub(super) async fn run(
    session: &mut Session,
    shared: &Shared,
    client: &Client,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Outcome {
    // CLIENT LIST shows the name of the subcommand.
    let resolved = classify::resolve(spec, args).unwrap_or(spec);
    if session.in_exec.is_none() {
        session.last_command = resolved;
    }
    let subcommand = resolved.short_name();
    match spec.name {
        "ping" => return basic::ping(args),
        "echo" => Reply::bulk(args[0]),
        "select" => basic::select(args[0]),
        "auth" => hello::auth(args),
        "hello" => hello::hello(session, shared, client, args),
        "readonly" | "readwrite" => {
            session.is_readonly = spec.name == "readonly";
            Reply::Ok
        }
        "asking" => Reply::Ok,
        "quit" => return Outcome::Close(Reply::Ok),
        "reset" => return basic::reset(session, shared, client),
        "multi" => session.transaction.begin(),
        "discard" => session.transaction.discard(),
        "unwatch" => session.transaction.unwatch(),
        "time" => basic::time(),
        "lolwut" => basic::lolwut(shared.options.version, args),
        "object" => help(OBJECT_HELP),
        "memory" => help(MEMORY_HELP),
        "xgroup" => help(XGROUP_HELP),
        "xinfo" => help(XINFO_HELP),
        "client" => {
            session.publish(client);
            return client::run(session, shared, client, subcommand, args);
        }
        "command" => command::run(args.first().map(|_| subcommand), args),
        "config" => config::run(shared, client.global_id, subcommand, &args[1..]).await,
        "info" => info::run(shared, args).await,
        "role" => info::role(shared).await,
        "cluster" => cluster::run(shared, client, subcommand, &args[1..]).await,
        "wait" => wait::run(shared, client, args, session.in_exec.is_none()).await,
        "function" => basic::function(subcommand, args),
        name => Reply::error(format!("ERR '{name}' is not supported")),
    }
    .into()
}
