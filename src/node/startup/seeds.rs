//! One `--join` list for all nodes: an empty node joins through the list, unless the nodes in it
//! are all empty too. Then they found a cluster.
//!
//! A waiting node says so in `/livez`, which needs no login. A single missing answer prevents the
//! founding, because that node may hold data.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use raftkv_ops::api_client::Endpoint;
use raftkv_ops::config::Config;
use raftkv_storage::types::{ClusterId, NodeId};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::directory::next_member;
use super::join::Joiner;
use crate::node::founding::Gate;
use crate::node::peers::advertise::{self, to_member};
use crate::node::peers::reports::ReportEvent;
use crate::replica::LISTENING_MS;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const SUGGESTION_INTERVAL: Duration = Duration::from_secs(3);

/// How an empty node with `--join` goes on.
pub(super) enum Start {
    Join(ClusterId),
    /// With the nodes in `--grpc-peers`, or else alone.
    Found,
}

/// The field `empty` of `/livez`.
#[derive(Deserialize)]
struct Offer {
    id: String,
    may_found: bool,
}

/// Waits until the node has joined, or may found a cluster. A node that `has_lost_log` never may.
pub(super) async fn join_or_found(
    config: &Config,
    joiner: &mut Joiner,
    has_lost_log: bool,
    gate: &Gate,
    polls: &mut mpsc::Receiver<ReportEvent>,
) -> anyhow::Result<Start> {
    let (endpoints, found) = (joiner.endpoints().to_vec(), OnceLock::new());
    let start = tokio::select! {
        biased;
        never = listen(polls, &found) => never,
        cluster = joiner.join() => Start::Join(cluster?),
        start = survey(config, &endpoints, has_lost_log, gate, &found),
            if !config.membership().stays_learner => start,
    };
    if matches!(start, Start::Join(_)) {
        gate.set_offer(None);
    }
    Ok(start)
}

/// Notes a cluster that lists this node. While a `--join` node may have data, the node only logs
/// the caller's address: after a restore, the caller may be a remnant of the old cluster.
async fn listen(polls: &mut mpsc::Receiver<ReportEvent>, found: &OnceLock<ClusterId>) -> ! {
    let mut log_at = Instant::now() + SUGGESTION_INTERVAL;
    loop {
        let Some(caller) = next_member(polls, None).await else {
            std::future::pending::<()>().await;
            continue;
        };
        if let Some(cluster) = caller.cluster {
            found.get_or_init(|| cluster);
        }
        if Instant::now() >= log_at {
            log_at = Instant::now() + SUGGESTION_INTERVAL;
            tracing::warn!(
                peer = %caller.id,
                "a running cluster lists this node as a member; if the --join nodes are gone, \
                 restart it with --join {}",
                to_member(caller.id, &caller.addresses).http_url
            );
        }
    }
}

/// Returns once all `--join` nodes are empty, and this node has a part in what follows.
async fn survey(
    config: &Config,
    endpoints: &[Endpoint],
    has_lost_log: bool,
    gate: &Gate,
    found: &OnceLock<ClusterId>,
) -> Start {
    let (log_at, mut logged) = (Instant::now() + SUGGESTION_INTERVAL, None);
    loop {
        sleep(Duration::from_millis(LISTENING_MS)).await;
        // Until the node has loaded, it raises no alarm.
        if let Some(reason) = gate.reason().filter(|_| Instant::now() >= log_at)
            && logged.replace(reason.clone()).as_ref() != Some(&reason)
        {
            tracing::warn!("this node is empty, and no --join node serves a cluster; {reason}");
        }
        let agrees = || !has_lost_log && found.get().is_none();
        gate.set_offer(Some(agrees()));
        let calls: JoinSet<_> = endpoints.iter().cloned().map(ask).collect();
        let offers: Option<Vec<_>> = calls.join_all().await.into_iter().collect();
        let Some(offers) = offers else { continue };
        let ids: BTreeSet<NodeId> = offers.iter().filter_map(|it| it.id.parse().ok()).collect();
        let is_named = config.membership().own_grpc.is_some() || ids.contains(&config.node);
        let is_peer = !config.peers.is_empty() && is_named;
        let is_seed = config.peers.is_empty()
            && ids.contains(&config.node)
            && (ids.len() > 1 || are_own(config, endpoints).await);
        match found.get() {
            Some(cluster) if is_peer || is_seed => return Start::Join(*cluster),
            _ if !agrees() || offers.iter().any(|offer| !offer.may_found) => {}
            _ if is_peer || is_seed && ids.first() == Some(&config.node) => {
                tracing::info!("all nodes in --join are empty; founding a cluster");
                return Start::Found;
            }
            _ => {}
        }
    }
}

async fn ask(endpoint: Endpoint) -> Option<Offer> {
    let mut answer = timeout(ANSWER_TIMEOUT, endpoint.get("/livez")).await.ok()?.ok()?;
    serde_json::from_value(answer["empty"].take()).ok()
}

/// Returns whether the addresses can only mean this node. A load balancer, or a name with several
/// addresses, may lead here just because the nodes with data are down.
async fn are_own(config: &Config, endpoints: &[Endpoint]) -> bool {
    let own = advertise::own(config).http;
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.to_string() != own) {
        let Ok(socket) = endpoint.connect().await else { return false };
        let (Ok(from), Ok(to)) = (socket.local_addr(), socket.peer_addr()) else { return false };
        let is_fixed = to.ip().is_loopback() || endpoint.to_string().ends_with(&format!("//{to}"));
        if !is_fixed || from.ip() != to.ip() || to.port() != config.http_port {
            return false;
        }
    }
    true
}
