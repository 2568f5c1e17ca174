//! Asks all nodes of all shards for their activity, and one node of each shard for its memory.

use std::time::Duration;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::Caller;
use raftkv_storage::types::NodeId;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::backend::{Backend, activity};
use crate::cluster::Cluster;
use crate::cluster::activity::{Activity, NodeActivity};
use crate::cluster::memory_profile::MemoryProfile;

/// The nodes of a shard that are asked for the memory, one after the other.
const MEMORY_ATTEMPTS: usize = 2;
const NO_ANSWER: &str = "no answer: the node is down or hangs";

/// The parameters of a request.
#[derive(Clone, Copy)]
pub(super) struct Watch {
    /// Identifies the window on every node.
    pub(super) ticket: u64,
    pub(super) window_ms: u64,
    pub(super) limit: u64,
}

/// Returns each shard's number and nodes, in the order in which to ask them for the memory. The
/// order is stable, because a node's estimate improves with each request.
fn groups(backend: &Backend) -> Vec<(Option<u16>, Vec<NodeId>)> {
    let own = backend.cluster();
    let nodes = |cluster: &Cluster| {
        let mut members = Vec::from_iter(&cluster.members);
        members.sort_by_key(|member| (member.id != own.node, !member.live));
        Vec::from_iter(members.iter().map(|member| member.id))
    };
    let mut own_nodes = nodes(&own);
    if own.member(own.node).is_none() {
        own_nodes.insert(0, own.node);
    }
    let Some(shards) = &backend.services.shards else { return vec![(None, own_nodes)] };
    let group = |index| match index == shards.own.index() {
        true => own_nodes.clone(),
        false => shards.group(index).map(|group| nodes(&group.cluster)).unwrap_or_default(),
    };
    shards.own.all().map(|shard| (Some(shard.index()), group(shard.index()))).collect()
}

/// Returns the report of each node. That of a node without an answer has only the error.
pub(super) async fn reports(backend: &Backend, watch: Watch) -> Vec<Activity> {
    let mut tasks = JoinSet::new();
    for (shard, nodes) in groups(backend) {
        let failed = move |id: String, error: String| {
            let node = NodeActivity { id, shard, error: Some(error), ..NodeActivity::default() };
            Activity { nodes: vec![node], ..Activity::default() }
        };
        if nodes.is_empty() {
            let error = "the nodes of this shard are not known yet";
            tasks.spawn(std::future::ready(failed("(unknown)".into(), error.into())));
        }
        for id in nodes {
            let backend = backend.clone();
            tasks.spawn(async move {
                let report = watch_node(&backend, id, watch).await;
                let mut report = report.unwrap_or_else(|error| failed(id.to_string(), error));
                report.nodes.iter_mut().for_each(|node| node.shard = shard);
                report
            });
        }
    }
    tasks.join_all().await
}

async fn watch_node(backend: &Backend, id: NodeId, watch: Watch) -> Result<Activity, String> {
    let words = |verb: &'static str, number: u64| {
        vec![verb.into(), watch.ticket.to_string().into(), number.to_string().into()]
    };
    ask(backend, id, words("start", watch.window_ms)).await?;
    sleep(Duration::from_millis(watch.window_ms)).await;
    decode(ask(backend, id, words("finish", watch.limit)).await?).ok_or("invalid answer".into())
}

/// Returns the memory of each shard as `caller` may see it, or `None` where no node has answered.
pub(super) async fn memory(backend: &Backend, caller: &Caller) -> Vec<Option<MemoryProfile>> {
    let mut words: Vec<Bytes> = vec!["memory".into(), activity::LIMIT_MAX.to_string().into()];
    if !caller.user().sees_all_keys() {
        let user = std::iter::once(caller.name()).chain(caller.user().readable_patterns());
        words.extend(user.map(Bytes::copy_from_slice));
    }
    let mut tasks = JoinSet::new();
    for (_, nodes) in groups(backend) {
        let (backend, words) = (backend.clone(), words.clone());
        tasks.spawn(async move {
            for id in nodes.into_iter().take(MEMORY_ATTEMPTS) {
                if let Ok(reply) = ask(&backend, id, words.clone()).await {
                    return decode(reply);
                }
            }
            None
        });
    }
    tasks.join_all().await
}

async fn ask(backend: &Backend, id: NodeId, mut words: Vec<Bytes>) -> Result<Reply, String> {
    let reply = if id == backend.cluster().node {
        let words = Vec::from_iter(words.iter().map(|word| &word[..]));
        Some(activity::answer(backend, &words).await)
    } else {
        words.insert(0, "activity".into());
        backend.admin.query_member(id, words).await.ok().flatten()
    };
    match reply.ok_or(NO_ANSWER)? {
        Reply::Error(text) => Err(String::from_utf8_lossy(&text).trim_start_matches("ERR ").into()),
        reply => Ok(reply),
    }
}

fn decode<T: DeserializeOwned>(reply: Reply) -> Option<T> {
    if let Reply::Bulk(json) = reply { serde_json::from_slice(&json).ok() } else { None }
}
