//! Session commands: the connection and server commands that the frontend implements itself.
//!
//! They work on any node. Those that reveal data or change the node need a quorum, which the
//! connection's gate checks. So do the CLUSTER subcommands that count or list keys.

pub(super) mod acl;
mod basic;
mod caching;
pub(super) mod classify;
pub(super) mod client;
pub(super) mod client_control;
mod client_filter;
mod client_list;
pub(super) mod cluster;
pub(super) mod command;
mod config;
mod cursor;
mod failover;
pub(super) mod hello;
pub(super) mod help;
mod hotkeys;
pub(super) mod info;
mod latency;
mod monitor;
pub(super) mod outcome;
pub(super) mod peer_query;
mod persistence;
mod pubsub;
pub(super) mod scripting;
mod slot_stats;
mod slowlog;
mod sync;
pub(super) mod version;
mod wait;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;

use acl::Acl;
use help::{JSON_DEBUG_HELP, MEMORY_HELP, MODULE_HELP, OBJECT_HELP, XGROUP_HELP, XINFO_HELP, help};
use outcome::Outcome;

use super::session::Session;
use super::shared::ServerState;
use super::shared::registry::Client;

/// Runs a session command whose arity has been checked.
pub(super) async fn run(
    session: &mut Session,
    shared: &ServerState,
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
    audit(session, resolved);
    match spec.name {
        "ping" => basic::ping(session, args),
        "select" => basic::select(session, args[0]),
        "auth" | "hello" => {
            let result = Box::pin(hello::run(session, shared, client, spec.name, args)).await;
            return monitor::after_login(session, shared, client, result.into());
        }
        "acl" | "config" => {
            let acl = Acl { shared, client, login: &session.login };
            return match spec.name {
                "acl" => Box::pin(acl.run(session.db, subcommand, args)).await.into(),
                _ => Box::pin(config::run(acl, subcommand, &args[1..])).await.into(),
            };
        }
        "cluster" | "readonly" | "readwrite" | "asking" if shared.looks_standalone(client) => {
            Reply::error("ERR This instance has cluster support disabled")
        }
        "readonly" | "readwrite" => {
            session.is_readonly = spec.name == "readonly";
            Reply::Ok
        }
        "quit" => return Outcome::Close(Reply::Ok),
        "reset" => return basic::reset(session, shared, client).await,
        "multi" => session.transaction.begin(),
        "discard" => session.transaction.discard(),
        "unwatch" => session.transaction.unwatch(),
        "client" => return run_client(session, shared, client, subcommand, args).await,
        "ft.cursor" => return Box::pin(cursor::run(shared, session, subcommand, &args[1..])).await,
        "info" => info::run(shared, client, args).await,
        "monitor" | "slowlog" | "hotkeys" => {
            return Box::pin(run_diagnostic(session, shared, client, spec, subcommand, args)).await;
        }
        "memory" if subcommand == "stats" => Box::pin(info::memory::stats(shared, client)).await,
        "role" => info::role(shared, client).await,
        "cluster" => {
            let result = cluster::run(shared, client, &session.login, subcommand, &args[1..]).await;
            return result.into();
        }
        "failover" => {
            let cluster = cluster::seen_by(shared, client);
            return failover::to_replica(shared, &cluster, args).await.into();
        }
        "save" => return persistence::save(shared).await.into(),
        "bgsave" => return persistence::save_in_background(shared, args).await.into(),
        "replconf" => return sync::replconf(session, args),
        "sync" => {
            let started = Box::pin(sync::sync(session, shared, client, spec)).await;
            return started.unwrap_or_else(Outcome::Failed);
        }
        "shutdown" => return persistence::shut_down(shared, client, args).await,
        "wait" => wait::run(shared, client, args, session.in_exec.is_none()).await,
        "waitaof" => wait::run_aof(shared, client, args, session.in_exec.is_none()).await,
        "pubsub" => pubsub::run(shared, client, session, subcommand, args).await,
        _ => run_stateless(shared, spec, subcommand, args),
    }
    .into()
}

/// Runs MONITOR, SLOWLOG or HOTKEYS, which cover either this node or the whole cluster.
async fn run_diagnostic(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    spec: &'static Spec,
    subcommand: &str,
    args: &[&[u8]],
) -> Outcome {
    let covers_cluster = covers_cluster(session, shared, client);
    match spec.name {
        "monitor" => return monitor::start(session, shared, client, covers_cluster).await,
        "hotkeys" => hotkeys::run(shared, client, covers_cluster, subcommand, &args[1..]).await,
        _ if covers_cluster => slowlog::run_on_all(shared, client, subcommand, args).await,
        _ => run_stateless(shared, spec, subcommand, args),
    }
    .into()
}

async fn run_client(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    subcommand: &str,
    args: &[&[u8]],
) -> Outcome {
    session.publish(client);
    if client_control::SUBCOMMANDS.contains(&subcommand) {
        Box::pin(client_control::run(session, shared, client, subcommand, args)).await
    } else if subcommand == "list" && covers_cluster(session, shared, client) {
        Box::pin(client_list::run(shared, client, &args[1..])).await.into()
    } else {
        client::run(session, shared, client, subcommand, args)
    }
}

/// Returns whether SLOWLOG, CLIENT LIST and MONITOR cover all members, because the client takes the
/// cluster for one Redis. The node token grants access to one node only. A script, whose client has
/// the ID zero, must not hold up all writes while it waits for a member.
fn covers_cluster(session: &Session, shared: &ServerState, client: &Client) -> bool {
    (shared.is_standalone() || session.is_standalone)
        && !session.login.has_node_token
        && client.id != 0
}

fn audit(session: &Session, resolved: &Spec) {
    if resolved.is_audited() {
        session.login.audit(&resolved.name.replace('|', " ").to_ascii_uppercase());
    }
}

/// Runs a session command that neither waits nor uses the connection's state.
fn run_stateless(shared: &ServerState, spec: &Spec, subcommand: &str, args: &[&[u8]]) -> Reply {
    match spec.name {
        "asking" => Reply::Ok,
        "echo" => Reply::bulk(args[0]),
        "time" => basic::time(),
        "lolwut" => basic::lolwut(&version::current(&shared.backend), shared.options.version, args),
        "module" if subcommand == "list" => version::module_list(&shared.backend),
        "object" => help(OBJECT_HELP),
        "memory" => help(MEMORY_HELP),
        "json.debug" => help(JSON_DEBUG_HELP),
        "xgroup" => help(XGROUP_HELP),
        "xinfo" => help(XINFO_HELP),
        "command" => command::run(args.first().map(|_| subcommand), args, |_| true),
        "slowlog" => slowlog::run(&shared.metrics.slowlog, subcommand, args),
        "latency" => latency::run(&shared.metrics, subcommand, &args[1..]),
        "module" => help(MODULE_HELP),
        "psync" => sync::NO_REPLICAS,
        "lastsave" => persistence::last_save(shared),
        "script" => help(scripting::SCRIPT_HELP),
        "function" => help(scripting::FUNCTION_HELP),
        name => Reply::error(format!("ERR '{name}' is not supported")),
    }
}
