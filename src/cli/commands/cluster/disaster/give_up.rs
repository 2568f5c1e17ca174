//! `raftkv cluster promote-site --give-up`: makes a promoted site the standby of the old cluster
//! again. The data that it has served moves to `DATA_DIR/superseded-*`.

use anyhow::{Context, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use raftkv_api_client::Endpoint;
use raftkv_frontends::backend::SiteState;
use raftkv_storage::members::Site;
use raftkv_storage::timeline::Purpose;
use serde_json::json;
use tokio::time::sleep;

use super::promote::{SiteNode, loaded_state};
use super::{GroupOutcome, POLL_INTERVAL, SiteArgs, is_in, with_shard_context};
use crate::commands::cluster::scope::Scope;

pub(super) async fn run(
    args: SiteArgs,
    endpoint: &Endpoint,
    shard: Option<u16>,
) -> anyhow::Result<Vec<GroupOutcome>> {
    let groups = Scope::find(endpoint, shard, &[]).await?.groups().await?;
    let plans = groups.iter().map(async |it| with_shard_context(it, plan(it, args.site).await));
    let plans = try_join_all(plans).await.context("cannot give up the promotion")?;
    let (outcomes, nodes): (Vec<_>, Vec<_>) = plans.into_iter().unzip();
    if nodes.iter().flatten().any(|it| it.state.serving && it.endpoint.shard().is_some()) {
        let staying = groups.iter().zip(&nodes).filter(|(_, nodes)| nodes.is_empty());
        let staying = try_join_all(staying.map(|(group, _)| loaded_state(group))).await?;
        ensure!(
            shard.is_none() && staying.iter().all(|state| !state.serving),
            "other shards may know the promoted group as the owner; give up all shards together, \
             or move back with 'raftkv cluster rejoin-site' and then 'switch-site'"
        );
    }
    // All nodes leave at once. Otherwise the others would still serve, and recall the first.
    try_join_all(nodes.iter().flatten().filter(|_| args.yes).map(leave)).await?;
    Ok(outcomes)
}

/// Returns the nodes that are in a cluster which a promotion of the site has created.
async fn plan(group: &Endpoint, site: Site) -> anyhow::Result<(GroupOutcome, Vec<SiteNode>)> {
    let own = loaded_state(group).await?;
    let members = Vec::from_iter(own.view.members.iter().filter(|it| is_in(site, it)));
    ensure!(!members.is_empty(), "{group} knows no site {site}");
    let answers = join_all(members.iter().map(|it| SiteNode::ask(group, it, true))).await;
    let (mut nodes, mut lines, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
    for (member, answer) in members.iter().zip(answers) {
        let id = &member.id;
        let Ok(node) = answer else {
            warnings.push(format!("node {id} is missing; repeat this command when it runs"));
            continue;
        };
        if node.state.view.members.iter().any(|it| it.voter && is_in(site, it)) {
            let [parent, promoted] = node.state.check_give_up().map_err(anyhow::Error::msg)?;
            lines.push(format!(
                "node {id} returns to cluster {parent}; the writes since the promotion stay in \
                 DATA_DIR/superseded-{promoted}"
            ));
            nodes.push(node);
        }
    }
    let former = nodes.iter().take(1).flat_map(|node| &node.state.former);
    let old = former.filter(|it| !is_in(site, it)).map(|it| SiteNode::ask(group, it, false));
    let old = Vec::from_iter(join_all(old).await.into_iter().flatten());
    for SiteNode { id, state, .. } in old.iter().filter(|it| it.state.fenced) {
        if nodes.iter().any(|it| it.state.serving && is_main_site(state, it))
            && state.view.members.iter().any(|it| it.id == *id && it.voter)
        {
            bail!(
                "it has fenced the voter {id}; to move back, run 'raftkv cluster rejoin-site' and \
                 then 'switch-site'"
            );
        }
    }
    if !nodes.is_empty() && old.iter().all(|node| !node.state.serving) {
        let warning = "no cluster serves until the old main site runs again; if it had learnt of \
                       the promotion, it needs 'raftkv recover'";
        warnings.push(warning.to_owned());
    }
    if !nodes.is_empty() {
        let warning = "the old cluster's key versions, and so its fencing tokens, are lower than \
                       this site's until it reaches one of these nodes; keep them running with \
                       their data directories";
        warnings.push(warning.to_owned());
    }
    let json = json!({ "nodes": Vec::from_iter(nodes.iter().map(|node| &node.id)) });
    let is_needed = !nodes.is_empty();
    Ok((GroupOutcome { group: group.clone(), is_needed, lines, warnings, json }, nodes))
}

/// Returns whether `old` is in the parent of a promoted node, or in an automatic restore that had
/// taken the parent's place.
fn is_main_site(old: &SiteState, promoted: &SiteNode) -> bool {
    let both = old.view.timeline.as_ref().zip(promoted.state.view.timeline.as_ref());
    promoted.parent() == old.view.cluster
        || both.is_some_and(|(theirs, ours)| {
            theirs.purpose == Purpose::AutomaticRestore
                && theirs.deployment == ours.deployment
                && old.view.cluster.iter().all(|id| !ours.replaces.contains(id))
        })
}

/// Repeats the request until the node has restarted in another cluster.
async fn leave(SiteNode { id, endpoint, state }: &SiteNode) -> anyhow::Result<()> {
    let body = json!({ "cluster": state.view.cluster, "id": id, "give_up": true });
    loop {
        match endpoint.post("/cluster/promote-site", &body).await {
            Err(error) if error.is_refusal() => return Err(error.into()),
            _ => sleep(POLL_INTERVAL).await,
        }
        if loaded_state(endpoint).await.is_ok_and(|now| now.view.cluster != state.view.cluster) {
            return Ok(());
        }
    }
}
