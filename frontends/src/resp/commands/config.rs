//! CONFIG subcommands, mainly for tools that check or set parameters when they connect.
//!
//! raftkv is configured by flags. CONFIG GET reports the equivalent Redis parameters. CONFIG SET
//! records some common ones without effect, and rejects unknown ones. Two take effect:
//! `tracking-table-max-keys` on this node, and `maxmemory` on the whole cluster.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::outcome::Error;

use super::help::help;
use crate::client_id::ClientId;
use crate::resp::errors;
use crate::resp::shared::Shared;
use crate::resp::shared::parameters::{MAXMEMORY, TRACKING, is_pattern};
use crate::resp::shared::tracking::KEYS_MAX;

pub(super) async fn run(
    shared: &Shared,
    client: ClientId,
    subcommand: &str,
    args: &[&[u8]],
) -> Reply {
    if args.iter().any(|arg| is_pattern(arg) || arg.eq_ignore_ascii_case(MAXMEMORY.as_bytes())) {
        refresh_maxmemory(shared).await;
    }
    match subcommand {
        "get" => shared.parameters.get(args),
        "set" => set(shared, client, args).await.err().unwrap_or(Reply::Ok),
        "resetstat" => {
            shared.stats.reset();
            Reply::Ok
        }
        "rewrite" => Reply::error("ERR The server is running without a config file"),
        "help" => help(HELP),
        _ => Reply::unknown_subcommand("config", subcommand.as_bytes()),
    }
}

/// Fetches the replicated limit. It stays fixed at zero for a store that does not report one.
async fn refresh_maxmemory(shared: &Shared) {
    let Some(health) = shared.kv.health().await.transpose() else { return };
    shared.parameters.show_maxmemory(health.map_or(0, |health| health.maxmemory));
}

/// Replicates a new limit; `None` returns to the default.
async fn set_maxmemory(shared: &Shared, client: ClientId, bytes: Option<u64>) -> Result<(), Reply> {
    // Like any other write, it waits briefly for an election.
    let mut cluster = shared.kv.cluster();
    let elected = cluster.wait_for(|cluster| cluster.leader.is_some());
    drop(tokio::time::timeout(shared.options.leader_patience, elected).await);
    let outcome = shared.kv.execute_for(client, AdminEntry::SetMaxmemory(bytes).batch()).await;
    // Tools write back the value they have read, and cluster clients send it to every node.
    let health = shared.kv.health().await.unwrap_or_default();
    let in_force = health.filter(|health| Some(health.maxmemory) == bytes);
    match (outcome.map(|mut replies| replies.pop()), in_force) {
        (Ok(_), Some(health)) if health.feature_level == FeatureLevel::V1.0 => Ok(()),
        (Ok(Some(error @ Reply::Error(_))), _) => Err(error),
        (Ok(_), _) | (Err(Error::NotLeader { .. } | Error::NoLeader), Some(_)) => Ok(()),
        (Err(error), _) => Err(errors::reply(&error, &cluster.borrow(), errors::NO_KEY_SLOT)),
    }
}

/// Sets all parameters or none. Only `maxmemory` can fail after validation, so it goes first.
async fn set(shared: &Shared, client: ClientId, args: &[&[u8]]) -> Result<(), Reply> {
    let mut changes = shared.parameters.validate(args)?;
    if let Some(at) = changes.iter().position(|(name, _)| *name == MAXMEMORY) {
        set_maxmemory(shared, client, changes.remove(at).1.parse().ok()).await?;
    }
    shared.parameters.store(changes, |name, value| {
        if name == TRACKING {
            shared.tracking.set_keys_max(value.parse().unwrap_or(KEYS_MAX));
        }
    });
    Ok(())
}

const HELP: &[&str] = &[
    "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set maxmemory or tracking-table-max-keys. Other values are recorded without effect.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Always fails: there is no configuration file.",
    "HELP",
    "    Prints this help.",
];
