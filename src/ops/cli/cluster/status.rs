//! `raftkv cluster status`: prints the members and their problems, and checks the cluster's health.

use std::time::Duration;

use anyhow::{anyhow, bail};
use comfy_table::{Table, presets};
use raftkv_storage::members::{ClusterStatus, MemberStatus};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::api_client::printable;
use crate::cli::output::{self, Progress, Report};
use crate::cli::remote::{self, NO_LEADER_ADVICE, Target};

/// Members learn of each other's state from polls, so a status with problems may just be outdated.
/// It is fetched again for this long.
const SETTLING_TIME: Duration = Duration::from_millis(600);
const SETTLING_INTERVAL: Duration = Duration::from_millis(100);

/// Prints the status. It then fails if there is no leader, or if `is_check` and there is a problem.
pub(super) async fn run(target: &Target, is_check: bool) -> anyhow::Result<()> {
    let status = match fetch_settled(target).await {
        Ok(status) => status,
        Err(error) => return output::finish(target.json, Err(error)),
    };
    let mut report = Report { text: render(&status), json: json!(status) };
    let problems = problems(&status);
    let (code, message) = if !has_reachable_leader(&status) {
        ("no_leader", printable(&explain_no_leader(&status)))
    } else if is_check && !problems.is_empty() {
        ("unhealthy", printable(&format!("the cluster is unhealthy: {}", problems.join("; "))))
    } else {
        return output::finish(target.json, Ok(report));
    };
    report.json["error"] = json!(code);
    report.json["message"] = json!(message);
    output::finish(target.json, Ok(report))?;
    bail!(message)
}

fn has_reachable_leader(status: &ClusterStatus) -> bool {
    let is_leader =
        |member: &MemberStatus| member.role == "leader" && member.health != "unreachable";
    status.leader.as_ref() == Some(&status.reported_by) || status.members.iter().any(is_leader)
}

fn explain_no_leader(status: &ClusterStatus) -> String {
    let is_serving = |it: &&MemberStatus| it.ready == Some(true) && it.id != status.reported_by;
    let advice = match status.members.iter().find(is_serving) {
        Some(member) => {
            format!("Node {} is ready: ask it, at {}", member.id, member.addresses.http)
        }
        None => format!("Retry if an election is in progress; {NO_LEADER_ADVICE}"),
    };
    let node = &status.reported_by;
    format!("no leader is reachable, so this is only the view of node {node}. {advice}")
}

/// Returns the reasons for which `--check` fails, apart from a missing leader.
fn problems(status: &ClusterStatus) -> Vec<String> {
    let mut problems = Vec::new();
    for MemberStatus { id, health, not_ready, alarms, .. } in &status.members {
        match not_ready {
            Some(reason) => problems.push(format!("node {id} is not ready ({})", reason.code)),
            None if health != "healthy" => problems.push(format!("node {id} is {health}")),
            None => {}
        }
        problems.extend(alarms.iter().map(|alarm| format!("node {id} has alarm {}", alarm.code)));
    }
    let voters = status.members.iter().filter(|member| member.voter).count();
    let expected = voters.saturating_sub(1) / 2;
    if let Some(tolerated) = status.failures_tolerated.filter(|it| (*it as usize) < expected) {
        problems.push(format!("it tolerates {tolerated} more failures instead of {expected}"));
    }
    problems
}

async fn fetch_settled(target: &Target) -> anyhow::Result<ClusterStatus> {
    let mut status = fetch(target).await?;
    let deadline = Instant::now() + SETTLING_TIME;
    while !problems(&status).is_empty() && Instant::now() < deadline {
        sleep(SETTLING_INTERVAL).await;
        status = fetch(target).await?;
    }
    Ok(status)
}

async fn fetch(target: &Target) -> anyhow::Result<ClusterStatus> {
    let endpoint = &target.endpoint()?;
    let call = remote::retry(endpoint, |node| async move { node.get("/cluster/status").await });
    let answer = Progress::start().during(&format!("waiting for {endpoint}"), call).await?;
    let status = serde_json::from_value(answer);
    Ok(status.map_err(|_| endpoint.no_answer(anyhow!("the JSON is not a cluster status")))?)
}

fn render(status: &ClusterStatus) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header([
        "ID", "ROLE", "HEALTH", "LAG", "VERSION", "GRPC", "HTTP", "RESP", "READY", "ALARMS",
    ]);
    table.add_rows(status.members.iter().map(row));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let cluster = printable(status.cluster.as_deref().unwrap_or("unknown"));
    let mut text = format!("{}\n\ncluster {cluster}, term {}", table.trim_fmt(), status.term);
    // A restarted node learns these from a leader.
    if status.leader.is_some() {
        let (index, level) = (status.commit_index, status.feature_level);
        text += &format!(", commit index {index}, feature level {level}");
    }
    text += &render_tolerance(status);
    if status.change_in_progress {
        text += "\na membership change is in progress";
    }
    for member in status.members.iter().filter(|member| member.awaits_promotion) {
        text += &format!("\nnode {} will be promoted when it has caught up", printable(&member.id));
    }
    text.extend(status.members.iter().map(render_problems));
    text
}

fn render_tolerance(status: &ClusterStatus) -> String {
    match (status.quorum, status.failures_tolerated) {
        (Some(false), _) => "\nno quorum: the cluster tolerates 0 more failures".to_owned(),
        (_, Some(1)) => "\nthe cluster tolerates 1 more failure".to_owned(),
        (_, Some(count)) => format!("\nthe cluster tolerates {count} more failures"),
        (_, None) => String::new(),
    }
}

/// Returns a line for a member's reason against readiness, and for each alarm that adds to it.
fn render_problems(member: &MemberStatus) -> String {
    let reason = member.not_ready.iter().map(|reason| ("is not ready", reason));
    let alarms = member.alarms.iter().filter(|alarm| member.not_ready.as_ref() != Some(alarm));
    let lines =
        reason.chain(alarms.map(|alarm| ("has an alarm", alarm))).map(|(state, problem)| {
            let line =
                format!("node {} {state} ({}): {}", member.id, problem.code, problem.message);
            format!("\n{}", printable(&line))
        });
    lines.collect()
}

fn row(member: &MemberStatus) -> [String; 10] {
    let lag = member.lag.map(|entries| entries.to_string()).unwrap_or_default();
    let version = member.version.clone().unwrap_or_default();
    let ready = member.ready.map_or("", |ready| if ready { "yes" } else { "no" });
    let mut alarms: Vec<&str> = member.alarms.iter().map(|alarm| alarm.code.as_str()).collect();
    alarms.sort_unstable();
    alarms.dedup();
    let MemberStatus { id, role, health, addresses: at, .. } = member;
    [id, role, health, &lag, &version, &at.grpc, &at.http, &at.resp, ready, &alarms.join(",")]
        .map(|cell: &str| if cell.is_empty() { "-".to_owned() } else { printable(cell) })
}
