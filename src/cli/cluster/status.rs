//! `raftkv cluster status`: prints the member table.

use anyhow::{anyhow, bail};
use comfy_table::{Table, presets};
use raftkv_storage::members::{ClusterStatus, MemberStatus};
use serde_json::json;

use crate::api_client::printable;
use crate::cli::output::{self, Progress, Report};
use crate::cli::remote::{self, NO_LEADER_ADVICE, Target};

/// Prints the status. Without a leader it prints the asked node's view, and then fails.
pub(super) async fn run(target: &Target) -> anyhow::Result<()> {
    let status = match fetch(target).await {
        Ok(status) => status,
        Err(error) => return output::finish(target.json, Err(error)),
    };
    let mut report = Report { text: render(&status), json: json!(status) };
    if status.leader.as_ref() == Some(&status.reported_by) || has_reachable_leader(&status) {
        return output::finish(target.json, Ok(report));
    }
    let message = format!(
        "no leader is reachable, so this is only the view of node {}. Retry if an election is in \
         progress; {NO_LEADER_ADVICE}",
        printable(&status.reported_by)
    );
    report.json["error"] = json!("no_leader");
    report.json["message"] = json!(message);
    output::finish(target.json, Ok(report))?;
    bail!(message)
}

fn has_reachable_leader(status: &ClusterStatus) -> bool {
    status.members.iter().any(|member| member.role == "leader" && member.health != "unreachable")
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
    table.set_header(["ID", "ROLE", "HEALTH", "LAG", "VERSION", "GRPC", "HTTP", "RESP"]);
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
    if status.change_in_progress {
        text += "\na membership change is in progress";
    }
    for member in status.members.iter().filter(|member| member.awaits_promotion) {
        text += &format!("\nnode {} will be promoted when it has caught up", printable(&member.id));
    }
    text
}

fn row(member: &MemberStatus) -> [String; 8] {
    let lag = member.lag.map(|entries| entries.to_string()).unwrap_or_default();
    let version = member.version.clone().unwrap_or_default();
    let at = &member.addresses;
    [&member.id, &member.role, &member.health, &lag, &version, &at.grpc, &at.http, &at.resp]
        .map(|cell| if cell.is_empty() { "-".to_owned() } else { printable(cell) })
}
