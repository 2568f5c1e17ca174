//! CONFIG subcommands, mainly for tools that check or set parameters when they connect.
//!
//! raftkv is configured by flags. CONFIG GET reports the equivalent Redis parameters. CONFIG SET of
//! a limit takes effect or is refused; only parameters that tune Redis' encodings and snapshots are
//! recorded without effect. All other settings are replicated.

use std::collections::BTreeMap;

use raftkv_storage::health::Health;
use raftkv_storage::keyspace::acl::{DEFAULT_USER, User};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::pubsub::EventSetting;
use raftkv_storage::keyspace::{ClusterSettings, Reply};
use raftkv_storage::outcome::Error;
use raftkv_support::parameters::{CHANNELS_DEFAULT, EVENTS, MAXMEMORY, PASSWORD};
use raftkv_support::text::setting_mistakes::{check_cache_prefixes, check_maxmemory};

use super::acl::Acl;
use super::help::help;
use crate::resp::errors::{self, Failure};
use crate::resp::shared::parameters::{Parameters, REDACTED, cluster_limit, is_pattern, refusal};
use crate::resp::shared::registry::Client;
use crate::resp::shared::{ServerState, barrier};

pub(super) async fn run(acl: Acl<'_>, subcommand: &str, args: &[&[u8]]) -> Result<Reply, Failure> {
    let Acl { shared, client, .. } = acl;
    let names = |name: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let mut health = None;
    let waits_for_leader = names(EVENTS) || ClusterSettings::NAMES.iter().copied().any(names);
    if waits_for_leader || names(MAXMEMORY) || args.iter().any(|arg| is_pattern(arg)) {
        health = fetch_replicated(shared, client, waits_for_leader).await;
    } else if args.iter().any(|arg| cluster_limit(arg).is_some()) {
        barrier::catch_up(&shared.backend, client).await;
    }
    Ok(match subcommand {
        "get" => {
            // A connection on another thread could store older replicated values meanwhile.
            let parameters = shared.parameters.snapshot_for(args);
            store_replicated(&parameters, health);
            store_user_settings(&parameters, acl);
            if client.info().hides_cluster {
                parameters.store(vec![("cluster-enabled", "no".to_owned())]);
            }
            parameters.get(args)
        }
        "set" => {
            store_replicated(&shared.parameters, health);
            set(acl, args).await?;
            Reply::Ok
        }
        "resetstat" => {
            shared.scripts.collect_calls(&shared.metrics);
            shared.metrics.reset_info();
            shared.monitors.disconnections.reset();
            shared.stats.reset();
            shared.access.log.reset_totals();
            shared.broker.reset_stats();
            Reply::Ok
        }
        "rewrite" => Reply::error("ERR The server is running without a config file"),
        "help" => help(HELP),
        _ => Reply::unknown_subcommand("config", subcommand.as_bytes()),
    })
}

/// Fetches the replicated settings, if the store has any. Without a leader they may be stale.
async fn fetch_replicated(
    shared: &ServerState,
    client: &Client,
    waits_for_leader: bool,
) -> Option<Health> {
    if waits_for_leader {
        let _ = barrier::pass(&shared.backend, client, barrier::SHORT_DEADLINE).await;
    } else {
        barrier::catch_up(&shared.backend, client).await;
    }
    shared.backend.admin.health().await.transpose().map(Result::unwrap_or_default)
}

fn store_replicated(parameters: &Parameters, health: Option<Health>) {
    let Some(health) = health else { return };
    parameters.show_maxmemory(health.maxmemory);
    // A loading node reports no eviction policy and no search language, so keep their defaults.
    let mut settings = replicated_settings(health);
    let is_choice = |name| [ClusterSettings::POLICY, ClusterSettings::LANGUAGE].contains(&name);
    settings.retain(|(name, value)| !(value.is_empty() && is_choice(*name)));
    parameters.store(settings);
}

fn replicated_settings(health: Health) -> Vec<(&'static str, String)> {
    vec![
        (EVENTS, health.notify_keyspace_events),
        (CacheScope::PREFIXES, health.cache_prefixes),
        (CacheScope::DATABASES, health.cache_databases),
        (ClusterSettings::POLICY, health.maxmemory_policy),
        (ClusterSettings::LANGUAGE, health.search_default_language),
    ]
}

fn store_user_settings(parameters: &Parameters, acl: Acl<'_>) {
    let Ok(users) = acl.users() else { return };
    let password =
        if users.get(DEFAULT_USER).is_some_and(User::needs_no_password) { "" } else { REDACTED };
    let channels =
        if users.has_all_channels_by_default() { "allchannels" } else { "resetchannels" };
    let values = vec![(PASSWORD, password.to_owned()), (CHANNELS_DEFAULT, channels.to_owned())];
    parameters.store(values);
}

/// Commits a setting from any node.
async fn replicate(acl: Acl<'_>, mut batch: Batch) -> Result<Reply, Error> {
    let Acl { shared, login, .. } = acl;
    login.attach_caller(&mut batch);
    batch.set_forwardable();
    Ok(shared.backend.store.execute(batch).await?.pop().unwrap_or(Reply::Ok))
}

/// Replicates changed settings, in the batch that `build` creates. Setting a parameter to its
/// current value succeeds on any node.
async fn set_replicated(
    acl: Acl<'_>,
    changes: Vec<(&'static str, String)>,
    build: impl Fn(&[(&'static str, String)]) -> Batch,
) -> Result<(), Failure> {
    let Acl { shared, client, .. } = acl;
    barrier::pass(&shared.backend, client, barrier::DEADLINE).await?;
    let health = shared.backend.admin.health().await?;
    let Some(now) = health.map(replicated_settings) else { return Ok(()) };
    if changes.iter().all(|change| now.contains(change)) {
        return Ok(());
    }
    match replicate(acl, build(&changes)).await? {
        error @ Reply::Error(_) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Replicates a new limit; `None` returns to the default.
async fn set_maxmemory(acl: Acl<'_>, bytes: Option<u64>) -> Result<(), Failure> {
    let shared = acl.shared;
    // Like any other write, it waits briefly for an election.
    let mut cluster = shared.backend.store.cluster();
    let elected = cluster.wait_for(|cluster| cluster.leader.is_some());
    drop(tokio::time::timeout(shared.options.leader_patience, elected).await);
    let outcome = replicate(acl, AdminEntry::SetMaxmemory(bytes).batch()).await;
    // Tools write back the value they have read, and cluster clients send it to every node.
    let health = shared.backend.admin.health().await.unwrap_or_default();
    let in_force = health.filter(|health| Some(health.maxmemory) == bytes);
    match (outcome, in_force) {
        (Ok(error @ Reply::Error(_)), _) => Err(error.into()),
        (Ok(_), _) | (Err(Error::NotLeader { .. } | Error::NoLeader), Some(_)) => Ok(()),
        (Err(error), _) => Err(error.into()),
    }
}

/// Takes the [`ClusterLimits`](raftkv_storage::keyspace::ClusterLimits) out of `changes`, and sets
/// them on all nodes.
async fn set_limits(acl: Acl<'_>, changes: &mut Vec<(&'static str, String)>) -> Result<(), Reply> {
    // A command may name both a limit and its alias. The last value counts.
    let mut limits = BTreeMap::new();
    changes.retain(|(name, value)| {
        let limit = cluster_limit(name.as_bytes());
        limits.extend(limit.map(|limit| (limit, value.clone())));
        limit.is_none()
    });
    if limits.is_empty() {
        return Ok(());
    }
    acl.shared.limits.set(&Vec::from_iter(limits), acl.login, &*acl.shared.backend.store).await
}

/// CONFIG SET. The settings that the leader may still refuse go first: the limits that need memory,
/// and then those that need the higher feature level. A lower `maxmemory` goes last, because it
/// evicts from the cache that is in force.
async fn set(acl: Acl<'_>, args: &[&[u8]]) -> Result<(), Failure> {
    let shared = acl.shared;
    let mut changes = shared.parameters.validate(args)?;
    refuse_mistakes(&shared.parameters, args, &changes)?;
    let at = changes.iter().position(|(name, _)| *name == MAXMEMORY);
    let mut maxmemory = at.map(|at| changes.remove(at).1.parse::<u64>().ok());
    let in_force = shared.parameters.value(MAXMEMORY).parse::<u64>().ok().filter(|it| *it > 0);
    if let Some(bytes) = maxmemory.take_if(|bytes| in_force.is_some() && *bytes > in_force) {
        set_maxmemory(acl, bytes).await?;
    }
    set_limits(acl, &mut changes).await?;
    let mut settings = changes.clone();
    settings.retain(|(name, _)| ClusterSettings::NAMES.contains(name));
    if !settings.is_empty() {
        set_replicated(acl, settings, ClusterSettings::config_batch).await?;
    }
    if let Some((_, value)) = changes.iter().find(|(name, _)| *name == CHANNELS_DEFAULT) {
        acl.set_all_channels_by_default(value == "allchannels").await?;
    }
    // Tools write back the value that they have read.
    let sets_password = |[name, value]: &&[&[u8]; 2]| {
        name.eq_ignore_ascii_case(PASSWORD.as_bytes()) && *value != REDACTED.as_bytes()
    };
    if let Some([_, password]) = args.as_chunks().0.iter().find(sets_password) {
        acl.set_password(password).await?;
    }
    if let Some((_, value)) = changes.iter().find(|(name, _)| *name == EVENTS) {
        let setting = EventSetting::parse(value.as_bytes()).ok_or_else(errors::syntax)?;
        set_replicated(acl, vec![(EVENTS, value.clone())], |_| {
            AdminEntry::SetNotifiedEvents(setting).batch()
        })
        .await?;
    }
    if let Some(bytes) = maxmemory {
        set_maxmemory(acl, bytes).await?;
    }
    shared.parameters.store(changes);
    Ok(())
}

/// Refuses the values that the flags refuse too. Without a cache, a tiny `maxmemory` loses nothing,
/// and applications' tests use it to provoke OOM.
fn refuse_mistakes(
    parameters: &Parameters,
    args: &[&[u8]],
    changes: &[(&'static str, String)],
) -> Result<(), Reply> {
    let changed = |name| changes.iter().find(|it| it.0 == name).map(|it| it.1.clone());
    let value = |name| changed(name).unwrap_or_else(|| parameters.value(name));
    let has_cache = !value(CacheScope::PREFIXES).is_empty()
        || !value(CacheScope::DATABASES).is_empty()
        || value(ClusterSettings::POLICY) != "noeviction";
    for [name, text] in args.as_chunks().0 {
        let checked = match &*name.to_ascii_lowercase() {
            b"maxmemory" if has_cache => check_maxmemory(&String::from_utf8_lossy(text)),
            b"cache-prefixes" => check_cache_prefixes(&value(CacheScope::PREFIXES)),
            _ => Ok(()),
        };
        checked.map_err(|reason| refusal(name, &reason))?;
    }
    Ok(())
}

const HELP: &[&str] = &[
    "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set a parameter. Those that tune Redis internals are recorded without effect.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Always fails: the configuration file is never written.",
    "HELP",
    "    Prints this help.",
];
