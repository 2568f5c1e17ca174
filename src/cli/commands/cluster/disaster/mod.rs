//! `raftkv cluster promote-site` and `rejoin-site`.
//!
//! Both derive the remaining work from the nodes' states, so they can be interrupted and repeated.
//! With shards they check all groups before they change the first.

mod give_up;
mod promote;
mod rejoin;

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use raftkv_api_client::{Endpoint, Error, ErrorCode, printable};
use raftkv_archive::timestamp;
use raftkv_config::flags::units::time_in;
use raftkv_frontends::backend::{LogEnd, SiteState};
use raftkv_storage::members::{MemberStatus, Site, parse_site};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::commands::remote::Target;
use crate::output::{self, CodedError, Progress, Report};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct SiteArgs {
    /// The --site of the nodes
    #[arg(value_name = "NAME", value_parser = parse_site)]
    site: Site,
    /// Make the change. Without it, only show what would be done, and fail
    #[arg(long)]
    yes: bool,
    /// Print the plan, change nothing, and succeed
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// How long to wait for the nodes to copy the data. They continue afterwards
    #[arg(long, value_name = "TIME", default_value = "10m")]
    #[arg(value_parser = time_in(1_000..=86_400_000, 1_000))]
    timeout: u64,
}

struct GroupOutcome {
    group: Endpoint,
    /// Whether there was anything to do.
    is_needed: bool,
    lines: Vec<String>,
    warnings: Vec<String>,
    json: Value,
}

impl GroupOutcome {
    /// Adds the last entry of the old cluster's log that reached the promoted site.
    fn with_log(mut self, log: Option<LogEnd>) -> Self {
        if let Some(log) = log {
            self.lines.push(format!("last write: {}", describe(log)));
            self.json = add_log(self.json, log);
        }
        self
    }
}

impl SiteArgs {
    pub(super) async fn promote(self, target: &Target, shard: Option<u16>) -> anyhow::Result<()> {
        let work = async { promote::run(self, &target.endpoint()?, shard).await };
        let advice = "Stop the old site if you can reach it, then repeat this command with --yes";
        self.finish(target, Box::pin(work), "the main site", advice).await
    }

    pub(super) async fn give_up(self, target: &Target, shard: Option<u16>) -> anyhow::Result<()> {
        let work = async { give_up::run(self, &target.endpoint()?, shard).await };
        self.finish(target, Box::pin(work), "a standby", "Repeat this command with --yes").await
    }

    pub(super) async fn rejoin(self, target: &Target, shard: Option<u16>) -> anyhow::Result<()> {
        let work = async { rejoin::run(self, &target.endpoint()?, shard).await };
        self.finish(target, Box::pin(work), "a standby", "Repeat this command with --yes").await
    }

    /// Awaits `work` and prints its result. Fails if a change is needed and `--yes` is missing.
    async fn finish(
        self,
        target: &Target,
        work: impl Future<Output = anyhow::Result<Vec<GroupOutcome>>>,
        role: &str,
        advice: &str,
    ) -> anyhow::Result<()> {
        let state = format!("waiting for site {}", self.site);
        let work = timeout(Duration::from_millis(self.timeout), work);
        let result = Progress::start().during(&state, work).await;
        let result = result.unwrap_or_else(|_| Err(unfinished(&format!("timed out {state}"))));
        let is_needed = result.iter().flatten().any(|group| group.is_needed);
        output::finish(target.json, result.map(|groups| self.report(groups, is_needed, role)))?;
        ensure!(self.yes || self.dry_run || !is_needed, "nothing was changed. {advice}");
        Ok(())
    }

    fn report(self, groups: Vec<GroupOutcome>, is_needed: bool, role: &str) -> Report {
        let (mut text, mut shards, mut all) = (Vec::new(), Vec::new(), json!({}));
        for GroupOutcome { group, is_needed, lines, warnings, mut json } in groups {
            text.extend(group.shard().map(|shard| format!("{shard}:")));
            text.extend(lines.iter().map(|line| printable(line)));
            text.extend(warnings.iter().map(|line| format!("warning: {}", printable(line))));
            json["warnings"] = warnings.into();
            json["changed"] = (is_needed && self.yes).into();
            if let Some(shard) = group.shard() {
                json["shard"] = shard.index().into();
                shards.push(json);
            } else {
                all = json;
            }
        }
        if !shards.is_empty() {
            all = json!({ "changed": is_needed && self.yes, "shards": shards });
        }
        all["site"] = self.site.as_str().into();
        let verb = match (is_needed, self.yes) {
            (false, _) => "is already",
            (true, true) => "is now",
            (true, false) => "can become",
        };
        text.push(format!("site {} {verb} {role}", self.site));
        Report { text: text.join("\n"), json: all }
    }
}

/// Returns the error for a change that may have begun, and that the nodes may yet complete.
fn unfinished(cause: &str) -> anyhow::Error {
    let message = format!(
        "{cause}. The outcome is unknown: see 'raftkv cluster status' and the nodes' logs, and \
         repeat the command"
    );
    CodedError { code: "unknown_outcome".to_owned(), message }.into()
}

async fn state_of(node: &Endpoint) -> Result<SiteState, Error> {
    let answer = node.limit(ANSWER_TIMEOUT, node.get("/cluster/site")).await;
    let answer = answer.map_err(|_| node.no_answer(anyhow!("timed out")))??;
    serde_json::from_str(&answer.to_string()).map_err(|error| node.no_answer(error.into()))
}

fn is_restarting(error: &Error) -> bool {
    error.has_code(ErrorCode::Loading) || error.has_code(ErrorCode::Stopping)
}

fn with_shard_context<T>(group: &Endpoint, result: anyhow::Result<T>) -> anyhow::Result<T> {
    match group.shard() {
        Some(shard) => result.context(shard),
        None => result,
    }
}

fn is_in(site: Site, member: &MemberStatus) -> bool {
    member.site.as_deref() == Some(site.as_str())
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names = std::collections::BTreeSet::from_iter(names);
    if names.is_empty() {
        return "none".to_owned();
    }
    printable(&Vec::from_iter(names.into_iter().map(String::as_str)).join(", "))
}

fn describe(LogEnd { term, index, time_ms }: LogEnd) -> String {
    format!("{} (term {term}, index {index})", timestamp(time_ms))
}

fn add_log(mut json: Value, log: LogEnd) -> Value {
    json["last_term"] = log.term.into();
    json["last_index"] = log.index.into();
    json["last_write"] = timestamp(log.time_ms).into();
    json
}
