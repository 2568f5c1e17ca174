//! `raftkv cluster promote-site`: asks the members in all sites, starts the promotion on the site's
//! node with the longest log, and waits until the others vote.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use raftkv_api_client::{Endpoint, Error, printable};
use raftkv_frontends::backend::SiteState;
use raftkv_replica::timeline::choice::{Asked, Objection, choose_node};
use raftkv_storage::members::{ClusterStatus, MemberStatus, Site};
use raftkv_storage::timeline::{Phase, Purpose, TimelineStatus};
use raftkv_storage::types::EntryId;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    GroupOutcome, POLL_INTERVAL, SiteArgs, add_log, describe, is_in, is_restarting, list, state_of,
    unfinished, with_shard_context,
};
use crate::commands::cluster::scope::Scope;
use crate::commands::timeline_plan::{ASK_TIMEOUT, Plan, also_fences};
use crate::output::CodedError;

/// How long a failing check is retried. Nodes need time to notice a lost site, or to restart.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the command waits while no node loads or copies data.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the nodes of an interrupted promotion get to become standbys again.
const RETURN_TIMEOUT: Duration = Duration::from_secs(20);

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
        plans.iter().filter(|it| !it.has_begun()).for_each(|it| it.plan().announce());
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
    Ok(plans.iter().zip(groups).map(|(plan, group)| plan.outcome(group, !args.yes)).collect())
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
pub(super) struct SiteNode {
    pub(super) id: String,
    pub(super) endpoint: Endpoint,
    pub(super) state: SiteState,
}

impl SiteNode {
    /// Asks a member. Only one that `is_needed` gets the time to load its data.
    pub(super) async fn ask(
        group: &Endpoint,
        member: &MemberStatus,
        is_needed: bool,
    ) -> anyhow::Result<Self> {
        let endpoint = group.redirect(&member.addresses.http).context("no HTTP address")?;
        let state = match is_needed {
            true => loaded_state(&endpoint).await?,
            false => endpoint.limit(ASK_TIMEOUT, loaded_state(&endpoint)).await??,
        };
        ensure!(state.view.reported_by == member.id, "another node answers at {endpoint}");
        Ok(Self { id: member.id.clone(), endpoint, state })
    }

    pub(super) fn parent(&self) -> Option<String> {
        self.state.view.timeline.as_ref()?.parent.clone()
    }

    fn is_candidate(&self) -> bool {
        self.state.view.timeline.as_ref().is_some_and(|it| it.state == Phase::Candidate)
    }

    /// Returns whether the node is in `cluster`, or in a replacement of it.
    fn descends_from(&self, cluster: &Option<String>) -> bool {
        self.state.view.cluster == *cluster
            || self.state.view.timeline.as_ref().map_or(self.state.promoted_from.is_some(), |it| {
                cluster.as_ref().is_some_and(|id| it.replaces.contains(id))
            })
    }
}

/// Returns a node's state, waiting while it loads: it may have the longest log, or be promoted.
pub(super) async fn loaded_state(endpoint: &Endpoint) -> anyhow::Result<SiteState> {
    loop {
        match state_of(endpoint).await {
            Err(error) if is_restarting(&error) => {
                ensure!(!awaits_join(endpoint).await, "{endpoint} is empty");
                sleep(POLL_INTERVAL).await;
            }
            Err(Error::Connect { node, cause } | Error::NoAnswer { node, cause }) => {
                return Err(cause.context(node));
            }
            state => return Ok(state?),
        }
    }
}

/// Returns whether a starting node has no data to load, and waits until a cluster accepts it.
async fn awaits_join(endpoint: &Endpoint) -> bool {
    let probe = endpoint.get("/livez").await.unwrap_or_default();
    probe["awaits_join"] == true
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
    /// The nodes of the other sites.
    others: Vec<SiteNode>,
    /// A warning for each node that has writes which the chosen log lacks.
    longer: Vec<String>,
    /// A message for each of the site's nodes that has not answered, with the cause.
    missing: Vec<String>,
}

impl SitePlan {
    async fn make(group: &Endpoint, site: Site) -> anyhow::Result<Self> {
        let (mut own, deadline) = (loaded_state(group).await?, Instant::now() + RETURN_TIMEOUT);
        // A candidate without a leader is about to get one, or to return to the old cluster.
        while own.view.timeline.as_ref().is_some_and(|it| it.state == Phase::Candidate)
            && own.view.leader.is_none()
            && Instant::now() < deadline
        {
            sleep(POLL_INTERVAL).await;
            own = loaded_state(group).await.unwrap_or(own);
        }
        let knows_members = own.log.index > 0 || own.view.leader.is_some();
        ensure!(knows_members, "{group} is empty; give another --endpoint");
        let view =
            serde_json::from_str::<ClusterStatus>(&group.get("/cluster/status").await?.to_string());
        let view = view.map_err(|_| group.no_answer(anyhow!("the JSON lists no members")))?;
        let mut plan = Self::survey(group, site, &view).await;
        // The node with the longest log may know other members; if so, ask those instead.
        let ids = |view: &ClusterStatus| list(view.members.iter().map(|it| &it.id));
        if let Some(best) = plan.nodes.first().filter(|it| ids(&it.state.view) != ids(&view)) {
            plan = Self::survey(group, site, &best.state.view).await;
        }
        // The endpoint counts too, even if it has moved from its advertised address.
        let id = own.view.reported_by.clone();
        if plan.nodes.iter().chain(&plan.others).all(|node| node.id != id) {
            plan.others.push(SiteNode { id, endpoint: group.clone(), state: own });
        }
        plan.choose(&view).map_err(|reason| CodedError {
            code: "refused".to_owned(),
            message: printable(&reason),
        })?;
        Ok(plan)
    }

    async fn survey(group: &Endpoint, site: Site, view: &ClusterStatus) -> Self {
        let ask = async |it| (it, SiteNode::ask(group, it, is_in(site, it)).await);
        // The time for which nodes load their data does not count.
        let mut waited = Duration::ZERO;
        loop {
            let (mut nodes, mut others, mut missing) = (Vec::new(), Vec::new(), Vec::new());
            for (member, answer) in join_all(view.members.iter().map(ask)).await {
                match answer {
                    answer if !is_in(site, member) => others.extend(answer),
                    Ok(node) => nodes.push(node),
                    Err(cause) => {
                        missing.push(format!("node {} is missing ({cause:#})", member.id))
                    }
                }
            }
            // A node that is left over from an earlier promotion has a later term, but is no
            // standby.
            nodes.sort_by_key(|SiteNode { state, .. }| {
                let is_standby = state.view.members.iter().any(|it| it.standby && is_in(site, it));
                let progress = (is_settled(site, state), has_voters(site, state), is_standby);
                Reverse((progress, state.unfit.is_none(), state.log.term, state.log.index))
            });
            let plan = Self { site, nodes, others, missing, longer: Vec::new() };
            waited += POLL_INTERVAL;
            if !plan.is_returning() || waited > RETURN_TIMEOUT {
                return plan;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether nodes are about to return from a promotion whose request has ended.
    fn is_returning(&self) -> bool {
        let goes_on = |SiteNode { state, .. }: &SiteNode| {
            state.serving || state.view.timeline.as_ref().is_some_and(|it| it.holds_request)
        };
        self.nodes.iter().any(SiteNode::is_candidate) && !self.nodes.iter().any(goes_on)
    }

    fn has_begun(&self) -> bool {
        self.nodes.first().is_some_and(|best| {
            has_voters(self.site, &best.state) || best.state.candidate.as_ref() == Some(&best.id)
        })
    }

    /// Moves the node to promote to the front, or returns the reason against a promotion.
    fn choose(&mut self, view: &ClusterStatus) -> Result<(), String> {
        if self.nodes.is_empty() && self.missing.is_empty() {
            let sites = list(view.members.iter().flat_map(|it| &it.site));
            return Err(format!("it is unknown (the members' sites: {sites})"));
        }
        if self.has_begun() {
            return Ok(());
        }
        let parent = self.nodes.first().map_or(view, |best| &best.state.view).cluster.clone();
        for SiteNode { id, .. } in self.nodes.extract_if(.., |it| !it.descends_from(&parent)) {
            self.missing.push(format!("node {id} is missing (it is in another cluster)"));
        }
        // The main site may have been recovered, or rebuilt from the archive.
        for node in self.others.extract_if(.., |node| !node.descends_from(&parent)) {
            let SiteNode { id, state: SiteState { view: theirs, serving, .. }, .. } = node;
            let both = theirs.timeline.zip(view.timeline.as_ref()).filter(|_| serving);
            let is_copy = |it: &TimelineStatus| it.purpose == Purpose::Copy && it.parent == parent;
            if both.as_ref().is_some_and(|it| is_copy(&it.0)) {
                return Err(format!(
                    "node {id} serves a recovered or restored copy of this cluster, which a \
                     promotion would not fence; stop it first"
                ));
            }
            let is_foreign = both.is_some();
            let fact = format!("node {id} serves another timeline of this deployment");
            match both.filter(|(a, b)| a.deployment == b.deployment).map(|it| it.0.purpose) {
                Some(Purpose::Replacement) => return Err(format!("{fact}; stop it first")),
                Some(Purpose::AutomaticRestore) => {
                    self.longer.push(format!("{fact}, whose writes will be lost"))
                }
                _ if is_foreign => self
                    .longer
                    .push(format!("node {id} serves another cluster, which may not be fenced")),
                _ => {}
            }
        }
        let all = Vec::from_iter(self.nodes.iter().chain(&self.others));
        let asked = all.iter().enumerate().map(|(at, SiteNode { state, .. })| Asked {
            is_in_site: at < self.nodes.len(),
            is_in_parent: state.view.cluster == parent,
            is_replaced: state.fenced,
            reaches_voters: state.reaches_voters,
            is_fit: state.unfit.is_none(),
            last: EntryId { term: state.log.term, index: state.log.index },
        });
        let choice = choose_node(&Vec::from_iter(asked), self.nodes.len() + self.missing.len());
        let (best, longer) = choice.map_err(|objection| match objection {
            Objection::Serves(at) | Objection::Replaced(at) => {
                all[at].state.check_orphaned().err().unwrap_or_default()
            }
            Objection::NoMajority if self.missing.is_empty() => "its nodes are in different \
                clusters, after an earlier promotion; end that with --give-up"
                .to_owned(),
            Objection::NoMajority => format!(
                "no majority of its nodes is reachable: {}; start them, or stop a survivor and \
                 use 'raftkv recover --fence-old-cluster'",
                self.missing.join(", ")
            ),
            Objection::NoLog => format!(
                "no node has a usable log (node {}: {}); see 'raftkv recover'",
                all[0].id,
                all[0].state.unfit.as_deref().unwrap_or_default()
            ),
        })?;
        let warn = |at: usize| {
            let place = if at < self.nodes.len() { "" } else { " of another site" };
            format!("node {}{place} has a longer log: {}", all[at].id, describe(all[at].state.log))
        };
        self.longer.extend(longer.into_iter().map(warn));
        self.nodes.swap(0, best);
        Ok(())
    }

    /// Returns the cluster that the promotion replaces.
    fn parent(&self) -> Option<String> {
        match &self.nodes[0] {
            best if has_voters(self.site, &best.state) => {
                best.state.promoted_from.and(best.parent())
            }
            best => best.state.view.cluster.clone(),
        }
    }

    fn plan(&self) -> Plan {
        let SiteNode { id, state, .. } = &self.nodes[0];
        let old = state.view.members.iter().filter(|member| !is_in(self.site, member));
        let missing = self.missing.iter().map(|it| format!("{it}; it may have later writes"));
        let mut alarms = state.view.members.iter().flat_map(|it| &it.alarms);
        let split = alarms.clone().find(|it| it.code == "split_cluster");
        let resharding = alarms.find_map(|it| match it.code.as_str() {
            "resharded" => Some("this cluster was resharded, so the site will only redirect"),
            "resharding" | "awaiting_switch" => Some(
                "a resharding is under way, and the site serves only once that has ended; see the \
                 alarm awaiting_switch in 'raftkv cluster status'",
            ),
            _ => None,
        });
        let restored =
            state.view.timeline.iter().filter(|it| it.purpose == Purpose::AutomaticRestore);
        let ancestor = restored.filter_map(|it| it.parent.as_deref()).map(also_fences);
        let notes =
            ancestor.chain(split.map(|it| it.message.clone())).chain(resharding.map(str::to_owned));
        Plan {
            parent: self.parent().unwrap_or_default(),
            source: format!("node {id}"),
            last: EntryId { term: state.log.term, index: state.log.index },
            fenced: Some(old.map(|member| member.id.clone()).collect()),
            warnings: missing.chain(self.longer.iter().cloned()).chain(notes).collect(),
            stored: None,
        }
    }

    /// Sends the promotion request to the other nodes, and last to the chosen node. The order is by
    /// node id, so that concurrent commands conflict at the first node.
    async fn start(&self) -> anyhow::Result<()> {
        if self.has_begun() {
            return Ok(());
        }
        let best = &self.nodes[0];
        let body = json!({ "cluster": best.state.view.cluster, "id": best.id });
        let mut others = Vec::from_iter(self.nodes[1..].iter().chain(&self.others));
        others.retain(|node| {
            node.state.view.cluster == best.state.view.cluster && !node.state.fenced
        });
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
                && state.view.cluster == self.parent()
                && state.candidate.is_none()
            {
                let id = printable(&best.id);
                bail!("node {id} is still a standby; see its log, and repeat the command");
            }
            let mut pending = Vec::new();
            for (node, state) in self.nodes.iter().zip(&states) {
                match state {
                    Ok(state) if is_settled(self.site, state) => continue,
                    Ok(state)
                        if state.view.timeline.as_ref().is_some_and(|it| it.holds_request) =>
                    {
                        progress_at = Instant::now()
                    }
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

    fn outcome(&self, group: Endpoint, shows_plan: bool) -> GroupOutcome {
        let (best, mut json) = (&self.nodes[0], json!({ "old_cluster": self.parent() }));
        let old = self.parent().map(|id| format!("old cluster: {id}"));
        if has_voters(self.site, &best.state) {
            let is_needed = !self.nodes.iter().all(|node| is_settled(self.site, &node.state));
            let (lines, warnings) = (Vec::from_iter(old), self.missing.clone());
            return GroupOutcome { group, is_needed, lines, warnings, json }
                .with_log(best.state.promoted_from);
        }
        let (mut plan, mut nodes) = (self.plan(), Vec::new());
        json["plan"] = plan.json();
        let mut warnings = std::mem::take(&mut plan.warnings);
        let mut lines = if shows_plan { plan.lines() } else { Vec::new() };
        for SiteNode { id, state, .. } in &self.nodes {
            let log = state.unfit.clone().unwrap_or_else(|| describe(state.log));
            lines.push(format!("node {id}: {log}"));
            nodes.push(add_log(json!({ "id": id, "unfit": state.unfit }), state.log));
        }
        lines.extend(old.into_iter().chain([format!("longest log: node {}", best.id)]));
        warnings.push("later writes are lost, even if they were acknowledged".to_owned());
        (json["node"], json["nodes"]) = (json!(best.id), nodes.into());
        GroupOutcome { group, is_needed: true, lines, warnings, json }
            .with_log(Some(best.state.log))
    }
}
