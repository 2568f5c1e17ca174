//! This node's part of `GET /cluster/activity`, which any node asks for with queries.
//!
//! A query must end within two seconds, so one opens a window and another collects it. The node
//! that asks has checked its client's permissions. Reports are JSON in the response's own types.

use std::time::Duration;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::User;
use serde::Serialize;
use tokio::time::timeout;

use super::{Backend, barrier};
use crate::cluster::Role;
use crate::cluster::activity::{Activity, NodeActivity};

pub(crate) const WINDOW_MS_MAX: u64 = 10_000;
pub(crate) const LIMIT_MAX: u64 = 100;
pub(crate) const TOO_MANY_VIEWERS: &str = "too many viewers of the activity; retry later";
/// Shorter than the timeout of a query, so that a busy node is not taken for one that hangs.
const TIME_LIMIT: Duration = Duration::from_millis(1_800);
/// How long a node may take to catch up with the leader before it measures its memory.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(200);
/// The newest entries of the slow log from which a report's are selected.
const SLOW_ENTRIES_MAX: usize = 1_024;

/// Answers a query. `words` follow `activity`.
pub(crate) async fn answer(backend: &Backend, words: &[&[u8]]) -> Reply {
    let reply = timeout(TIME_LIMIT, try_answer(backend, words)).await.ok().flatten();
    reply.unwrap_or_else(|| Reply::error("ERR the node cannot answer the query"))
}

async fn try_answer(backend: &Backend, words: &[&[u8]]) -> Option<Reply> {
    let number = |word: &[u8]| str::from_utf8(word).ok()?.parse::<u64>().ok();
    let limit = |word| number(word).map(|limit| limit.min(LIMIT_MAX) as usize);
    match words {
        [b"start", ticket, window_ms] => {
            let length = Duration::from_millis(number(window_ms)?.min(WINDOW_MS_MAX));
            Some(match backend.services.metrics.activity.start(number(ticket)?, length) {
                true => Reply::Ok,
                false => Reply::error(format!("ERR {TOO_MANY_VIEWERS}")),
            })
        }
        [b"finish", ticket, rows] => match finish(backend, number(ticket)?, limit(rows)?) {
            Some(report) => encode(&report),
            None => Some(Reply::error("ERR the node has restarted or stalled during the window")),
        },
        [b"memory", rows] => memory(backend, None, limit(rows)?).await,
        [b"memory", rows, name, patterns @ ..] => {
            // This node's copy of the user may be older than the copy that was checked.
            let users = backend.services.access.in_force()?.users;
            let user = users.get(name)?;
            user.readable_patterns().eq(patterns.iter().copied()).then_some(())?;
            memory(backend, Some(user), limit(rows)?).await
        }
        _ => None,
    }
}

/// A follower may not have applied the latest writes, so it first tries a read barrier. Without a
/// leader, it still reports the data that it has.
async fn memory(backend: &Backend, user: Option<&User>, limit: usize) -> Option<Reply> {
    drop(timeout(CATCH_UP_TIMEOUT, barrier::attempt(&*backend.store)).await);
    encode(&backend.memory_profile(user, limit).await.ok()?)
}

fn finish(backend: &Backend, ticket: u64, limit: usize) -> Option<Activity> {
    let (metrics, cluster) = (&backend.services.metrics, backend.cluster());
    let node = NodeActivity {
        id: cluster.node.to_string(),
        is_leader: cluster.role == Role::Leader,
        clients: metrics.resp_clients.get(),
        ..NodeActivity::default()
    };
    let slow_log = metrics.slowlog.newest_and_slowest(SLOW_ENTRIES_MAX);
    let mut report = metrics.activity.finish(ticket, node, slow_log)?;
    report.shorten_slow_log(limit);
    Some(report)
}

fn encode(report: &impl Serialize) -> Option<Reply> {
    serde_json::to_vec(report).ok().map(|json| Reply::Bulk(json.into()))
}
