//! PUBSUB subcommands. They cover the cluster in forward mode, and this node in redirect mode.

use bytes::Bytes;
use raftkv_storage::keyspace::pubsub::Message;
use raftkv_storage::keyspace::reply::TOO_MANY_STEPS;
use raftkv_storage::keyspace::{Reply, glob};

use super::help::help;
use crate::resp::session::Session;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;
use crate::services::subscriptions::{Scope, Topic};

/// `args` begin with the name of the subcommand as the client wrote it.
pub(super) async fn run(
    shared: &ServerState,
    client: &Client,
    session: &Session,
    subcommand: &str,
    args: &[&[u8]],
) -> Reply {
    shared.runtimes.poll_others().await;
    shared.subscription_changes.settle(&shared.runtimes).await;
    let directory = &shared.directory;
    let is_standalone = shared.is_standalone() || session.is_standalone;
    let scope = if is_standalone { Scope::Cluster } else { Scope::Local };
    let topic = if subcommand.starts_with("shard") { Topic::Shard } else { Topic::Channel };
    let channels = || {
        let (mut names, caller) = (directory.names(scope, topic), session.login.caller());
        let is_hidden = |key: &[u8]| caller.is_some_and(|caller| !caller.user().may_see(key));
        names.retain(|name| !Message::notified_key(name, b"").is_some_and(is_hidden));
        names
    };
    match (subcommand.trim_start_matches("shard"), &args[1..]) {
        ("channels", []) => matching(channels(), b"*").await,
        ("channels", [pattern]) => matching(channels(), pattern).await,
        ("numsub", names) => {
            if client.is_proxied() {
                directory.probe_peers(topic, names).await;
            }
            let count = |name| match client.is_proxied() {
                true => Reply::Integer(directory.count_responsive(topic, name) as i64),
                false => Reply::Integer(directory.count(scope, topic, name) as i64),
            };
            Reply::Array(names.iter().flat_map(|name| [Reply::bulk(name), count(name)]).collect())
        }
        ("numpat", _) => Reply::Integer(directory.pattern_count(scope) as i64),
        ("help", _) => help(HELP),
        _ => Reply::unknown_subcommand_or_arity("pubsub", args[0]),
    }
}

/// Filters names by a pattern, and yields during long work.
async fn matching(names: Vec<Bytes>, pattern: &[u8]) -> Reply {
    let (mut found, mut work) = (Vec::new(), 0);
    for name in names {
        let mut steps = glob::STEPS_MAX;
        if glob::matches(pattern, &name, &mut steps) {
            found.push(Reply::Bulk(name));
        } else if steps == 0 {
            return TOO_MANY_STEPS;
        }
        work += pattern.len() as u64 + glob::STEPS_MAX - steps;
        if work >= glob::STEPS_MAX {
            work = 0;
            tokio::task::yield_now().await;
        }
    }
    Reply::Array(found)
}

const HELP: &[&str] = &[
    "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers.",
    "NUMPAT",
    "    Count the distinct patterns that have subscribers.",
    "NUMSUB [<channel> ...]",
    "    Count the subscribers of each channel. Patterns are not included.",
    "SHARDCHANNELS [<pattern>]",
    "    As CHANNELS, for shard channels.",
    "SHARDNUMSUB [<channel> ...]",
    "    As NUMSUB, for shard channels.",
    "HELP",
    "    Prints this help.",
];
