//! The last start-up steps of `raftkv dev`: wait for readiness, upgrade, print the `ready` line.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use raftkv_api_client as api_client;
use raftkv_api_client::{Endpoint, ErrorCode};
use raftkv_storage::types::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::playground::View;
use super::security::Security;
use crate::commands::cluster::Change;
use crate::output::print_line;

/// After this long without a first leader, or without readiness, a hint is printed.
pub(super) const SLOW_START: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The wait after an upgrade that failed, mostly because a node is still loading.
const UPGRADE_RETRY: Duration = Duration::from_secs(1);

/// A Raft group that has elected its first leader.
#[derive(Clone)]
pub(super) struct Elected {
    pub(super) leader: String,
    /// The RESP, HTTP and gRPC addresses of a running node, if possible the leader.
    pub(super) addresses: [String; 3],
    pub(super) console_url: String,
    pub(super) nodes: BTreeMap<NodeId, Endpoint>,
    pub(super) view: watch::Receiver<View>,
}

/// Waits for every member. With shards a leader is not enough: each node must know all groups.
pub(super) async fn wait_until_ready(groups: &[Elected]) {
    for Elected { nodes, view, .. } in groups {
        for (id, node) in nodes {
            let mut hint_due = Some(Instant::now() + SLOW_START);
            while !view.borrow().removed.contains(id) {
                let Err(error) = node.get("/readyz").await else { break };
                if hint_due.take_if(|due| *due <= Instant::now()).is_some() {
                    print_line(format_args!("\nwaiting for node {id}: {error}"));
                }
                sleep(PROBE_INTERVAL).await;
            }
        }
    }
}

/// Upgrades the groups that an older version has created, then prints that they are ready.
pub(super) async fn announce(groups: &[Elected], security: &Security, app: Option<SocketAddr>) {
    let [resp, http, _] = &groups[0].addresses;
    let nodes = Vec::from_iter(groups.iter().map(|group| security.endpoint(&group.addresses[1])));
    let change = Change::Upgrade { ignore_proxies: true };
    let upgrade = || try_join_all(nodes.iter().map(|node| change.send(node)));
    let is_denied = |error: &anyhow::Error| {
        error.downcast_ref().is_some_and(api_client::Error::is_about_access)
    };
    let mut upgraded = upgrade().await;
    if let Some(usage) = security.usage(resp, http) {
        print_line(format_args!("\n{usage}"));
    }
    let error = upgraded.as_ref().err().and_then(|it| it.downcast_ref::<api_client::Error>());
    let refusal = error
        .filter(|it| it.has_code(ErrorCode::Unauthorized))
        .and(security.explain_refused_login());
    if let Some(refusal) = refusal {
        print_line(format_args!("\n{refusal}"));
    }
    print_line("");
    if let Some(address) = app {
        let scheme = if security.scheme() == "https" { "rediss" } else { "redis" };
        print_line(format_args!("for applications, always the leader: {scheme}://{address}"));
    }
    for (shard, Elected { console_url, .. }) in groups.iter().enumerate() {
        let scope = if groups.len() > 1 { format!(" of shard {shard}") } else { String::new() };
        print_line(format_args!("console and playground{scope}: {console_url}"));
    }
    let leaders = Vec::from_iter(groups.iter().map(|group| &*group.leader)).join(", ");
    let verb = if groups.len() > 1 { "lead the shards" } else { "leads" };
    print_line(format_args!("ready: {leaders} {verb}; Redis at {resp}, HTTP at {http}"));
    match &upgraded {
        Err(_) if refusal.is_some() => {}
        Err(error) if is_denied(error) => print_line(
            "if an older version created this data, run 'raftkv cluster upgrade' as an admin user",
        ),
        Err(error) => print_line(format_args!("the upgrade will be retried: {error:#}")),
        Ok(_) => {}
    }
    while upgraded.is_err_and(|error| !is_denied(&error)) {
        sleep(UPGRADE_RETRY).await;
        upgraded = upgrade().await;
    }
}
