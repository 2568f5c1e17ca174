//! `raftkv cluster rejoin-site`: adds a fenced site's nodes as learners. When their new peers poll
//! them, those nodes move their old data to `DATA_DIR/superseded-*`.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::{join_all, try_join_all};
use raftkv_api_client::Endpoint;
use raftkv_api_client::responses::Health;
use raftkv_frontends::backend::SiteState;
use raftkv_storage::members::{Addresses, ClusterStatus, MemberStatus, Site};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    GroupOutcome, POLL_INTERVAL, SiteArgs, is_in, is_restarting, list, state_of, unfinished,
    with_shard_context,
};
use crate::commands::cluster::scope::Scope;
use crate::commands::remote;

/// How long the command waits for nodes that neither are healthy nor catch up.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(
    args: SiteArgs,
    endpoint: &Endpoint,
    shard: Option<u16>,
) -> anyhow::Result<Vec<GroupOutcome>> {
    let (site, groups) = (args.site, Scope::find(endpoint, shard, &[]).await?.groups().await?);
    let checks = groups.iter().map(async |it| with_shard_context(it, check(it, site).await));
    let states = try_join_all(checks).await;
    let states = states.with_context(|| format!("site {site} cannot rejoin"))?;
    let work = groups.iter().zip(&states);
    let work = work.map(async |(it, state)| with_shard_context(it, rejoin(args, it, state).await));
    try_join_all(work).await
}

async fn check(group: &Endpoint, site: Site) -> anyhow::Result<SiteState> {
    let state = remote::retry(group, |node| async move { state_of(&node).await }).await?;
    ensure!(!state.fenced, "{group} is fenced; give --endpoint a node of the promoted site");
    let known = || state.former.iter().chain(&state.view.members);
    ensure!(
        known().any(|member| is_in(site, member)),
        "it is unknown (the present and former sites: {}); start its nodes empty, with --learner \
         and --join",
        list(known().flat_map(|member| &member.site))
    );
    ensure!(
        !state.view.members.iter().any(|member| member.voter && is_in(site, member)),
        "it has voters in the cluster at {group}; name the old site, and give --endpoint a node \
         of the promoted one, and --shard if only that shard was promoted"
    );
    ensure!(state.reaches_voters, "{group} has no leader; see 'raftkv cluster status'");
    Ok(state)
}

async fn rejoin(
    args: SiteArgs,
    group: &Endpoint,
    state: &SiteState,
) -> anyhow::Result<GroupOutcome> {
    let nodes = Vec::from_iter(state.former.iter().filter(|it| is_in(args.site, it)));
    let (mut added, mut lines, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
    for MemberStatus { id, addresses: Addresses { grpc, http, resp }, .. } in &nodes {
        // A standby that has moved, and so has never been reached, joins again at its new address.
        let is_placed =
            |it: &MemberStatus| it.addresses.grpc == *grpc || it.id == *id && it.version.is_some();
        if state.view.members.iter().any(is_placed) {
            continue;
        }
        if args.yes {
            let body = json!({"id": id, "grpc": grpc, "http": http, "resp": resp, "learner": true});
            remote::change(group, "/cluster/join", &body, "changed").await?;
        }
        lines.push(format!("node {id} at {grpc}: its old data moves to DATA_DIR/superseded-*"));
        added.push(id);
    }
    if args.yes {
        let late = wait(group, &nodes).await?;
        let cause = format!(
            "these nodes are members, but not healthy yet: {}; check that they run, and \
             can be reached at their addresses",
            list(&late)
        );
        match late.len() {
            0 => {}
            count if count == nodes.len() => return Err(unfinished(&cause)),
            _ => warnings.push(cause),
        }
    }
    let (is_needed, json) = (!added.is_empty(), json!({ "nodes": added }));
    Ok(GroupOutcome { group: group.clone(), is_needed, lines, warnings, json }
        .with_log(state.promoted_from))
}

/// Waits for the nodes to catch up, and returns those that do not.
async fn wait(group: &Endpoint, nodes: &[&MemberStatus]) -> anyhow::Result<Vec<String>> {
    let mut progress_at = Instant::now();
    loop {
        let view = group.get("/cluster/status").await.map_err(|it| unfinished(&it.to_string()))?;
        let view =
            serde_json::from_str::<ClusterStatus>(&view.to_string()).context("malformed status")?;
        let is_current =
            view.leader.as_ref() == Some(&view.reported_by) && !view.change_in_progress;
        let mut late = view.members;
        late.retain(|it| {
            nodes.iter().any(|node| node.id == it.id)
                && !(is_current && Health::of(it) == Health::Healthy)
        });
        if join_all(late.iter().map(|member| is_busy(group, member))).await.contains(&true) {
            progress_at = Instant::now();
        }
        if late.is_empty() && is_current || progress_at.elapsed() > STALL_TIMEOUT {
            return Ok(late.into_iter().map(|member| member.id).collect());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a node copies the new data, or still loads its old data.
async fn is_busy(group: &Endpoint, member: &MemberStatus) -> bool {
    match group.redirect(&member.addresses.http) {
        _ if Health::of(member) == Health::CatchingUp => true,
        Some(node) => state_of(&node).await.is_err_and(|error| is_restarting(&error)),
        None => false,
    }
}
