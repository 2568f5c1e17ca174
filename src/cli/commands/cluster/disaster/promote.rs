//! `raftkv cluster promote-site`: compares the site's logs, starts the promotion on the node with
//! the longest, and waits until the others vote. It never calls the lost site.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use raftkv_api_client::{Endpoint, Error, printable};
use raftkv_frontends::backend::SiteState;
use raftkv_storage::members::{ClusterStatus, MemberStatus, Site};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    GroupOutcome, POLL_INTERVAL, SiteArgs, add_log, describe, is_in, is_restarting, list, state_of,
    unfinished, with_shard_context,
};
use crate::commands::cluster::scope::Scope;
use crate::output::CodedError;

/// How long a failing check is retried. Nodes need time to notice a lost site, or to restart.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the command waits while no node loads or copies data.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(
    args: SiteArgs,
    endpoint: &Endpoint,
    shard: Option<u16>,
) -> anyhow::Result<Vec<GroupOutcome>> {
    let site = args.site;
    retry_check(async || loaded_state(endpoint).await).await.context("cannot ask --endpoint")?;
    let groups =
        retry_check(async || Scope::find(endpoint, shard, &[]).await?.groups().await).await?;
    let plan = async |group| {
        with_shard_context(group, retry_check(async || SitePlan::make(group, site).await).await)
    };
    let plans = try_join_all(groups.iter().map(plan)).await;
    let mut plans = plans.with_context(|| format!("cannot promote site {site}"))?;
    if args.yes {
        for (plan, group) in plans.iter_mut().zip(&groups) {
            if let Err(error) = plan.start().await {
                // The answer was lost, or a concurrent command came first.
                let again = retry_check(async || SitePlan::make(group, site).await).await;
                let begun = again.ok().filter(SitePlan::has_begun).ok_or(error);
                *plan = with_shard_context(group, begun)?;
            }
        }
        for (plan, group) in plans.iter().zip(&groups) {
            with_shard_context(group, plan.wait().await)?;
        }
    }
    Ok(plans.iter().zip(groups).map(|(plan, group)| plan.outcome(group)).collect())
}

/// Repeats a check until it passes, a node refuses the request, or `REFUSAL_TIMEOUT` elapses.
async fn retry_check<T>(check: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + REFUSAL_TIMEOUT;
    loop {
        match check().await {
            Err(error)
                if Instant::now() < deadline
                    && !error.downcast_ref().is_some_and(Error::is_refusal) =>
            {
                sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// A node that has answered.
struct SiteNode {
    id: String,
    endpoint: Endpoint,
    state: SiteState,
}

impl SiteNode {
    async fn ask(group: &Endpoint, member: &MemberStatus) -> anyhow::Result<Self> {
        let endpoint = group.redirect(&member.addresses.http).context("no HTTP address")?;
        let state = loaded_state(&endpoint).await?;
        ensure!(state.view.reported_by == member.id, "another node answers at {endpoint}");
        Ok(Self { id: member.id.clone(), endpoint, state })
    }
}

/// Returns a node's state, waiting while it loads: it may have the longest log, or be promoted.
async fn loaded_state(endpoint: &Endpoint) -> anyhow::Result<SiteState> {
    loop {
        match state_of(endpoint).await {
            Err(error) if is_restarting(&error) => {
                let reason = endpoint.get("/readyz").await.err().map(|it| it.to_string());
                ensure!(!reason.is_some_and(|it| it.contains("is empty")), "{endpoint} is empty");
                sleep(POLL_INTERVAL).await;
            }
            Err(Error::Connect { node, cause } | Error::NoAnswer { node, cause }) => {
                return Err(cause.context(node));
            }
            state => return Ok(state?),
        }
    }
}

/// Returns whether a node follows a leader whose voters are all in the site.
fn has_voters(site: Site, state: &SiteState) -> bool {
    let mut voters = state.view.members.iter().filter(|member| member.voter);
    !state.fenced
        && state.log.index > 0
        && state.view.leader.is_some()
        && voters.all(|voter| is_in(site, voter))
}

/// Returns whether a node serves in the promoted cluster, with no membership change pending.
fn is_settled(site: Site, state: &SiteState) -> bool {
    let ClusterStatus { members, reported_by, change_in_progress, .. } = &state.view;
    let is_waiting = members.iter().any(|it| it.id == *reported_by && it.awaits_promotion);
    has_voters(site, state) && state.serving && !is_waiting && !change_in_progress
}

/// The promotion of one Raft group: the states of the nodes that take part.
struct SitePlan {
    site: Site,
    /// The site's nodes that have answered, the best first. Never empty after [`Self::make`].
    nodes: Vec<SiteNode>,
    /// The nodes of other standby sites.
    witnesses: Vec<SiteNode>,
    /// A message for each of the site's nodes that has not answered, with the cause.
    missing: Vec<String>,
}

impl SitePlan {
    async fn make(group: &Endpoint, site: Site) -> anyhow::Result<Self> {
        let own = loaded_state(group).await?;
        let knows_members = own.log.index > 0 || own.view.leader.is_some();
        ensure!(knows_members, "{group} is empty; give another --endpoint");
        let view =
            serde_json::from_str::<ClusterStatus>(&group.get("/cluster/status").await?.to_string());
        let view = view.map_err(|_| group.no_answer(anyhow!("the JSON lists no members")))?;
        let mut plan = Self::survey(group, site, &view).await;
        // The node with the longest log may know other members; if so, ask those instead.
        let ids = |view: &ClusterStatus| {
            list(view.members.iter().filter(|it| is_in(site, it)).map(|it| &it.id))
        };
        if let Some(best) = plan.nodes.first().filter(|it| ids(&it.state.view) != ids(&view)) {
            plan = Self::survey(group, site, &best.state.view).await;
        }
        plan.check(&view).map_err(|reason| CodedError {
            code: "refused".to_owned(),
            message: printable(&reason),
        })?;
        Ok(plan)
    }

    async fn survey(group: &Endpoint, site: Site, view: &ClusterStatus) -> Self {
        let is_asked = |it: &&MemberStatus| is_in(site, it) || it.standby;
        let ask = async |member| (member, SiteNode::ask(group, member).await);
        let (mut nodes, mut witnesses, mut missing) = (Vec::new(), Vec::new(), Vec::new());
        for (member, answer) in join_all(view.members.iter().filter(is_asked).map(ask)).await {
            match answer {
                answer if !is_in(site, member) => witnesses.extend(answer),
                Ok(node) => nodes.push(node),
                Err(cause) => missing.push(format!("node {} is missing ({cause:#})", member.id)),
            }
        }
        nodes.sort_by_key(|SiteNode { state, .. }| {
            Reverse((
                is_settled(site, state),
                state.unfit.is_none(),
                state.log.term,
                state.log.index,
            ))
        });
        Self { site, nodes, witnesses, missing }
    }

    fn has_begun(&self) -> bool {
        self.nodes.first().is_some_and(|best| {
            has_voters(self.site, &best.state) || best.state.candidate.as_ref() == Some(&best.id)
        })
    }

    fn check(&self, view: &ClusterStatus) -> Result<(), String> {
        if self.nodes.is_empty() && self.missing.is_empty() {
            let sites = list(view.members.iter().flat_map(|it| &it.site));
            return Err(format!("it is unknown (the members' sites: {sites})"));
        }
        if self.has_begun() {
            return Ok(());
        }
        self.nodes.iter().chain(&self.witnesses).try_for_each(|it| it.state.check_orphaned())?;
        if self.nodes.len() <= self.missing.len() {
            return Err(format!(
                "no majority of its nodes is reachable: {}; start them, or stop a survivor and \
                 use 'raftkv recover --fence-old-cluster'",
                self.missing.join(", ")
            ));
        }
        let SiteNode { id, state, .. } = &self.nodes[0];
        if let Some(other) =
            self.nodes.iter().find(|it| it.state.view.cluster != state.view.cluster)
        {
            return Err(format!(
                "nodes {id} and {} are in different clusters, as after an interrupted promotion; \
                 start the node that it chose, or use 'raftkv recover --fence-old-cluster' on a \
                 copy of the longest log, which may be in DATA_DIR/superseded-*",
                other.id
            ));
        }
        state.unfit.as_ref().map_or(Ok(()), |reason| {
            Err(format!("no node has a usable log (node {id}: {reason}); see 'raftkv recover'"))
        })
    }

    /// Sends the promotion request to the other nodes, and last to the chosen node. The order is by
    /// node id, so that concurrent commands conflict at the first node.
    async fn start(&self) -> anyhow::Result<()> {
        if self.has_begun() {
            return Ok(());
        }
        let best = &self.nodes[0];
        let body = json!({ "cluster": best.state.view.cluster, "id": best.id });
        let mut others = Vec::from_iter(self.nodes[1..].iter().chain(&self.witnesses));
        others.retain(|node| node.state.view.cluster == best.state.view.cluster);
        others.sort_by_key(|node| &node.id);
        for node in others.into_iter().chain([best]) {
            match node.endpoint.post("/cluster/promote-site", &body).await {
                Err(error) if error.is_outcome_unknown() => {
                    return Err(unfinished(&error.to_string()));
                }
                answer => drop(answer?),
            }
        }
        Ok(())
    }

    /// Waits until all nodes that have answered vote and serve.
    async fn wait(&self) -> anyhow::Result<()> {
        let (best, mut progress_at) = (&self.nodes[0], Instant::now());
        loop {
            let states = join_all(self.nodes.iter().map(|node| state_of(&node.endpoint))).await;
            if let Ok(state) = &states[0]
                && !has_voters(self.site, &best.state)
                && state.view.cluster == best.state.view.cluster
                && state.candidate.is_none()
            {
                let id = printable(&best.id);
                bail!("node {id} is still a standby; see its log, and repeat the command");
            }
            let mut pending = Vec::new();
            for (node, state) in self.nodes.iter().zip(&states) {
                match state {
                    Ok(state) if is_settled(self.site, state) => continue,
                    Ok(state) if state.log.index == 0 && state.view.leader.is_some() => {
                        progress_at = Instant::now()
                    }
                    Err(error) if is_restarting(error) => progress_at = Instant::now(),
                    _ => {}
                }
                pending.push(&node.id);
            }
            if pending.is_empty() {
                return Ok(());
            } else if progress_at.elapsed() > STALL_TIMEOUT {
                return Err(unfinished(&format!(
                    "these nodes do not serve yet: {}",
                    list(pending)
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn outcome(&self, group: Endpoint) -> GroupOutcome {
        let (best, mut warnings) = (&self.nodes[0], self.missing.clone());
        let (mut lines, mut nodes) = (Vec::new(), Vec::new());
        if has_voters(self.site, &best.state) {
            let is_needed = !self.nodes.iter().all(|node| is_settled(self.site, &node.state));
            return GroupOutcome { group, is_needed, lines, warnings, json: json!({}) }
                .with_log(best.state.promoted_from);
        }
        for SiteNode { id, state, .. } in &self.nodes {
            lines.push(format!(
                "node {id}: {}",
                state.unfit.clone().unwrap_or_else(|| describe(state.log))
            ));
            nodes.push(add_log(json!({ "id": id, "unfit": state.unfit }), state.log));
        }
        lines.extend(best.state.view.cluster.iter().map(|id| format!("old cluster: {id}")));
        lines.push(format!("longest log: node {}", best.id));
        warnings.iter_mut().for_each(|it| *it += "; it may have later writes");
        let ahead = self.witnesses.iter().filter(|it| it.state.log > best.state.log);
        warnings.extend(ahead.map(|it| format!("node {} of another site has a longer log", it.id)));
        warnings.push("later writes are lost, even if they were acknowledged".to_owned());
        let json =
            json!({ "node": best.id, "nodes": nodes, "old_cluster": best.state.view.cluster });
        GroupOutcome { group, is_needed: true, lines, warnings, json }
            .with_log(Some(best.state.log))
    }
}
