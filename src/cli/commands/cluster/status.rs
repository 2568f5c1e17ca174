//! `raftkv cluster status`: prints the members and their problems, and checks the cluster's health.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use comfy_table::{Table, presets};
use futures_util::future::join_all;
use raftkv_api_client::responses::is_leader;
use raftkv_api_client::shards::Deployment;
use raftkv_api_client::{Endpoint, Error, printable};
use raftkv_archive::timestamp;
use raftkv_frontends::http::ShardMember;
use raftkv_frontends::verdict::Verdict;
use raftkv_storage::health::Problem;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::{ClusterStatus, MemberStatus, ProxyStatus};
use raftkv_storage::timeline::{Purpose, TimelineStatus};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::plan::{is_healthy, is_unreachable};
use super::scope::Scope;
use crate::commands::remote::{self, Target};
use crate::output::{self, CodedError, Progress, Report};

/// Members learn of each other's state from polls, so a status with problems may just be outdated.
/// It is fetched again for this long.
const SETTLING_TIME: Duration = Duration::from_millis(600);
const SETTLING_INTERVAL: Duration = Duration::from_millis(100);
/// How long the other members may take to give their views.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
const UNKNOWN: &str = "unknown";

/// A status report, and the error with which the command fails after printing it.
struct Checked {
    report: Report,
    failure: Option<CodedError>,
}

impl Checked {
    fn new(text: String, mut json: Value, failure: Option<CodedError>) -> Self {
        if let Some(CodedError { code, message }) = &failure {
            json["error"] = json!(code);
            json["message"] = json!(message);
        }
        Self { report: Report { text, json }, failure }
    }
}

/// The messages that earlier shards have printed, each with the heading that it had there.
type Printed = BTreeMap<String, String>;

struct GroupReport {
    status: Checked,
    is_serving: bool,
    /// Whether the group has a leader, but a problem that fails `--check`.
    is_unhealthy: bool,
}

/// Prints the status. It then fails if a group has no leader, or if `is_check` and there is a
/// problem.
pub(super) async fn run(target: &Target, shard: Option<u16>, is_check: bool) -> anyhow::Result<()> {
    let local = target.local_default();
    let mut result = Box::pin(report(local.as_ref().unwrap_or(target), shard, is_check)).await;
    if local.is_some() {
        result = result.map_err(|error| explain_local_failure(error, "status"));
    }
    let failure = result.as_mut().ok().and_then(|status| status.failure.take());
    output::finish(target.json, result.map(|status| status.report))?;
    failure.map_or(Ok(()), |failure| Err(anyhow!(failure.message)))
}

/// A node that `raftkv init` has set up listens on its own address, with TLS and a password. So a
/// failure at the default address does not show that the node is down.
pub(super) fn explain_local_failure(error: anyhow::Error, action: &str) -> anyhow::Error {
    let CodedError { code, message } = CodedError::of(&error);
    let cause = match error.downcast_ref() {
        Some(Error::Connect { node, .. }) => format!("nothing listens at the default, {node}"),
        _ => format!("asking the local node failed ({message})"),
    };
    let message = format!(
        "no --endpoint is given, and {cause}; on a server, run 'sudo raftkv cluster {action} \
         --config /etc/raftkv/raftkv.toml'; elsewhere, give --config admin.toml or --endpoint"
    );
    CodedError { code, message }.into()
}

async fn report(target: &Target, shard: Option<u16>, is_check: bool) -> anyhow::Result<Checked> {
    let endpoint = &target.endpoint()?;
    let finding = Box::pin(Scope::find(endpoint, shard, &[]));
    let scope = Progress::start().during(&format!("waiting for {endpoint}"), finding).await?;
    match scope {
        Scope::Group(node) => {
            let verdict = Box::pin(fetch_verdict(&node)).await?;
            Ok(report_group(&verdict, is_check, &mut Printed::new()).status)
        }
        Scope::All(deployment) => Ok(report_shards(&deployment, is_check).await),
    }
}

async fn report_shards(deployment: &Deployment, is_check: bool) -> Checked {
    let (own, map) = (deployment.own, &deployment.map);
    let fetch = |shard| async move { fetch_verdict(&deployment.endpoint(shard).await?).await };
    let verdicts = join_all(own.all().map(|shard| Box::pin(fetch(shard)))).await;
    let mut printed = Printed::new();
    let report =
        |(shard, verdict)| report_shard(deployment, shard, verdict, is_check, &mut printed);
    let groups = Vec::from_iter(own.all().zip(verdicts).map(report));
    let serving = groups.iter().filter(|group| group.is_serving).count();
    let id = printable(map.deployment.as_deref().unwrap_or(UNKNOWN));
    let mut text =
        Vec::from_iter(groups.iter().map(|group| &*group.status.report.text)).join("\n\n");
    text += &format!("\n\ndeployment {id}: {serving} of {} shards are serving", map.count);
    let shards = Vec::from_iter(groups.iter().map(|group| &group.status.report.json));
    let json = json!({"count": map.count, "deployment": map.deployment, "shards": shards});
    // A shard that is down raises alarms in the others, so the outages come first.
    let mut groups = Vec::from_iter(own.all().zip(groups));
    groups.sort_by_key(|(_, group)| group.is_unhealthy);
    let failures = groups.into_iter().filter_map(|(shard, group)| {
        let CodedError { code, message } = group.status.failure?;
        Some(CodedError { code, message: format!("shard {}: {message}", shard.index()) })
    });
    let failure = failures.reduce(|mut all, next| {
        all.message += &format!("; {}", next.message);
        all
    });
    Checked::new(text, json, failure)
}

fn report_shard(
    deployment: &Deployment,
    shard: Shard,
    verdict: anyhow::Result<Verdict>,
    is_check: bool,
    printed: &mut Printed,
) -> GroupReport {
    let group = deployment.group(shard);
    let result = verdict.map(|verdict| report_group(&verdict, is_check, printed));
    let mut result = result.unwrap_or_else(|error| {
        let mut text = output::with_causes(&error);
        for ShardMember { id, http, .. } in &group.members {
            text += &format!("\nnode {} was last at {}", printable(id), printable(http));
        }
        text += "\n  at risk: all requests for this shard's keys\
                 \n  next: check the service on these nodes: systemctl status raftkv";
        let status = Checked::new(text, json!({}), Some(CodedError::of(&error)));
        GroupReport { status, is_serving: false, is_unhealthy: false }
    });
    let Report { text, json } = &mut result.status.report;
    json["shard"] = group.shard.into();
    json["slots"] = json!(group.slots);
    let [first, last] = group.slots;
    *text = format!("== {shard}, slots {first}-{last} ==\n{text}");
    result
}

fn report_group(verdict: &Verdict, is_check: bool, printed: &mut Printed) -> GroupReport {
    let is_serving = !verdict.is_outage();
    let Verdict { cluster: status, tone, title, advice, .. } = verdict;
    let (causes, conclusion) = (render_causes(verdict, printed), printable(&verdict.conclusion()));
    let text = format!("{}\n\n{causes}{conclusion}", render(status));
    let mut json = json!(status);
    json["verdict"] = json!({"tone": tone, "title": title, "advice": advice});
    let problems = problems(status);
    let has_leader = has_reachable_leader(status);
    let is_unhealthy = has_leader && is_check && !problems.is_empty();
    let (code, message) = match has_leader {
        false => ("no_leader", "no leader is reachable".to_owned()),
        true => ("unhealthy", format!("the cluster is unhealthy: {}", problems.join("; "))),
    };
    let error = CodedError { code: code.to_owned(), message: printable(&message) };
    let failure = (!has_leader || is_unhealthy).then_some(error);
    let mut status = Checked::new(text, json, failure);
    if !has_leader {
        // The text has just printed the advice, so only the JSON repeats it.
        status.report.json["message"] = json!(printable(&format!("{message}. {advice}")));
    }
    GroupReport { status, is_serving, is_unhealthy }
}

fn has_reachable_leader(status: &ClusterStatus) -> bool {
    let leads = |member| is_leader(member) && !is_unreachable(member);
    status.leader.as_ref() == Some(&status.reported_by) || status.members.iter().any(leads)
}

/// Returns the reasons for which `--check` fails, apart from a missing leader.
fn problems(status: &ClusterStatus) -> Vec<String> {
    let mut problems = Vec::new();
    for member @ MemberStatus { id, health, not_ready, alarms, .. } in &status.members {
        match not_ready {
            Some(reason) => problems.push(format!("node {id} is not ready ({})", reason.code)),
            None if is_healthy(member) => {}
            None => problems.push(format!("node {id} is {health}")),
        }
        let faults = alarms.iter().filter(|it| it.detail.as_deref() != Some(Problem::DISTANT));
        problems.extend(faults.map(|alarm| format!("node {id} has alarm {}", alarm.code)));
    }
    problems.dedup();
    let voters = status.members.iter().filter(|member| member.voter).count();
    let expected = voters.saturating_sub(1) / 2;
    if let Some(tolerated) = status.failures_tolerated.filter(|it| (*it as usize) < expected) {
        problems.push(format!("it tolerates {tolerated} more failures instead of {expected}"));
    }
    problems
}

/// Judges the cluster's health from one node's status. Also asks the other members if that node is
/// not the leader, or cannot reach them.
async fn fetch_verdict(endpoint: &Endpoint) -> anyhow::Result<Verdict> {
    let first = fetch_settled(endpoint).await?;
    let is_from_leader = first.leader.as_ref() == Some(&first.reported_by);
    // The address of a node that has yet to join may be mistyped, so it gets no password.
    let is_uncovered = |it: &&MemberStatus| {
        it.id != first.reported_by
            && !it.awaits_promotion
            && (!is_from_leader || is_unreachable(it))
    };
    let others = first.members.iter().filter(is_uncovered).map(|it| fetch_from(it, endpoint));
    let others = join_all(others).await.into_iter().flatten();
    Ok(Verdict::of([first].into_iter().chain(others).collect()).expect("there is a view"))
}

async fn fetch_from(member: &MemberStatus, via: &Endpoint) -> Option<ClusterStatus> {
    let endpoint = via.redirect(&member.addresses.http)?;
    let answer = endpoint.limit(MEMBER_TIMEOUT, endpoint.get("/cluster/status")).await;
    serde_json::from_value(answer.ok()?.ok()?).ok()
}

async fn fetch_settled(endpoint: &Endpoint) -> anyhow::Result<ClusterStatus> {
    let mut status = fetch(endpoint).await?;
    let deadline = Instant::now() + SETTLING_TIME;
    while !problems(&status).is_empty() && Instant::now() < deadline {
        sleep(SETTLING_INTERVAL).await;
        status = fetch(endpoint).await?;
    }
    Ok(status)
}

pub(super) async fn fetch(endpoint: &Endpoint) -> anyhow::Result<ClusterStatus> {
    let call = remote::retry(endpoint, |node| async move { node.get("/cluster/status").await });
    let answer = Progress::start().during(&format!("waiting for {endpoint}"), call).await?;
    let status = serde_json::from_value(answer);
    Ok(status.map_err(|_| endpoint.no_answer(anyhow!("the JSON is not a cluster status")))?)
}

fn render_timeline(timeline: &TimelineStatus) -> String {
    let parent = timeline.parent.as_deref().unwrap_or(UNKNOWN);
    let origin = match timeline.purpose {
        Purpose::Original => "original".to_owned(),
        Purpose::Replacement => format!("replacement of its parent {parent}"),
        Purpose::AutomaticRestore => format!("automatic restore of its parent {parent}"),
        _ => format!("copy of its parent {parent}"),
    };
    let mut text = format!("timeline: {origin}");
    text.extend(timeline.parent_index.map(|index| format!(" from index {index}")));
    text.extend(timeline.requested_ms.map(|ms| format!(", requested at {}", timestamp(ms))));
    format!("{text}, in deployment {}", timeline.deployment)
}

fn render(status: &ClusterStatus) -> String {
    let mut table = Table::new();
    let has_sites = status.members.iter().any(|member| member.site.is_some());
    let columns = if has_sites { 12 } else { 10 };
    let header = [
        "ID",
        "ROLE",
        "HEALTH",
        "LAG",
        "VERSION",
        "GRPC",
        "HTTP",
        "RESP",
        "READY",
        "ALARMS",
        "SITE",
        "LAG_SECONDS",
    ];
    table.set_header(header.into_iter().take(columns));
    table.add_rows(status.members.iter().map(|member| row(member).into_iter().take(columns)));
    let cluster = printable(status.cluster.as_deref().unwrap_or(UNKNOWN));
    let mut text = format!("{}\n\ncluster {cluster}, term {}", render_table(table), status.term);
    // A restarted node knows the commit index and feature level only once it has a leader.
    if status.leader.is_some() {
        let (index, level) = (status.commit_index, status.feature_level);
        text += &format!(", commit index {index}, feature level {level}");
    }
    text += &render_tolerance(status);
    text.extend(status.timeline.iter().map(|it| format!("\n{}", printable(&render_timeline(it)))));
    if status.change_in_progress {
        text += "\na membership change is in progress";
    }
    for member in status.members.iter().filter(|member| member.awaits_promotion) {
        text += &format!("\nnode {} will be promoted when it has caught up", printable(&member.id));
    }
    if !status.proxies.is_empty() {
        text += &format!("\n\n{}", render_proxies(&status.proxies));
    }
    text
}

pub(super) fn render_table(mut table: Table) -> String {
    table.load_style(presets::NOTHING);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

fn render_proxies(proxies: &[ProxyStatus]) -> String {
    let mut table = Table::new();
    table.set_header(["PROXY", "ADDRESS", "VERSION", "CLIENTS"]);
    for ProxyStatus { host, address, version, clients, .. } in proxies {
        let clients = clients.map_or_else(|| UNKNOWN.to_owned(), |count| count.to_string());
        table.add_row(
            [host.as_deref().unwrap_or(UNKNOWN), address, version, &clients].map(printable),
        );
    }
    render_table(table)
}

fn render_tolerance(status: &ClusterStatus) -> String {
    match (status.quorum, status.failures_tolerated) {
        (_, None) => "\nfailures tolerated: unknown".to_owned(),
        (Some(false), _) => "\nno quorum: the cluster tolerates 0 more failures".to_owned(),
        (_, Some(1)) => "\nthe cluster tolerates 1 more failure".to_owned(),
        (_, Some(count)) => format!("\nthe cluster tolerates {count} more failures"),
    }
}

/// Returns a paragraph for each cause: what is wrong, what is at risk, and the next command.
fn render_causes(verdict: &Verdict, printed: &mut Printed) -> String {
    let paragraphs = verdict.causes.iter().map(|cause| {
        let (heading, message) = (printable(&cause.heading()), printable(&cause.problem.message));
        // Only an alarm or a reason from a node can be about the same fault in several shards.
        if let Some(first) = printed.get(&message).filter(|_| cause.problem.detail.is_some()) {
            return format!("{heading}: see above, where {first}\n\n");
        }
        let (risk, next) = (cause.risk(), printable(&cause.next_command()));
        let paragraph = format!("{heading}: {message}\n  at risk: {risk}\n  next: {next}\n\n");
        printed.insert(message, heading);
        paragraph
    });
    paragraphs.collect()
}

fn row(member: &MemberStatus) -> [String; 12] {
    let lag = member.lag.map_or_else(|| UNKNOWN.to_owned(), |entries| entries.to_string());
    let version = member.version.as_deref().unwrap_or(UNKNOWN);
    let ready = member.ready.map_or(UNKNOWN, |ready| if ready { "yes" } else { "no" });
    let mut alarms: Vec<&str> = member.alarms.iter().map(|alarm| alarm.code.as_str()).collect();
    alarms.extend(member.ready.is_none().then_some(UNKNOWN));
    alarms.sort_unstable();
    alarms.dedup();
    let MemberStatus { id, role, health, addresses: at, .. } = member;
    let role = if member.standby && role == "learner" { "standby" } else { role };
    let site = member.site.as_deref().unwrap_or_default();
    let absent = if member.standby { UNKNOWN } else { "" };
    let seconds = member.lag_seconds.map_or_else(|| absent.to_owned(), |lag| lag.to_string());
    let alarms = alarms.join(",");
    [id, role, health, &lag, version, &at.grpc, &at.http, &at.resp, ready, &alarms, site, &seconds]
        .map(|cell: &str| if cell.is_empty() { "-".to_owned() } else { printable(cell) })
}
