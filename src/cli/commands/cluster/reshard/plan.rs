//! The checks before a resharding, and its plan.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use raftkv_api_client::printable;
use raftkv_storage::reshard::Step;
use serde_json::json;

use super::Participant;
use crate::commands::timeline_plan::also_fences;
use crate::output::Report;

/// Deadlines are copied as they are, so a target whose clock is ahead would expire locks early.
const CLOCK_SKEW_MS_MAX: i64 = 1_000;

/// Fails with the name of the first obstacle. The `unsettled` targets will be emptied.
pub(super) async fn make(
    groups: &mut [Participant],
    sources: usize,
    unsettled: &[(usize, Step)],
    pause_ms: u64,
) -> anyhow::Result<Report> {
    let targets = groups.len() - sources;
    ensure!(sources != targets, "--to has the same number of shards as --endpoint: {sources}");
    check_clocks(groups).await?;
    let (old, new) = groups.split_at_mut(sources);
    let facts = try_join_all(old.iter_mut().map(|it| it.facts(targets))).await?;
    let mut libraries = BTreeMap::new();
    for (group, facts) in old.iter().zip(&facts) {
        // Each node has its own flags.
        for node in group.nodes(usize::MAX) {
            let mut member = Participant { client: group.client.at(node.clone()), ..group.clone() };
            if let Some(reason) = member.facts(0).await?.obstacle {
                bail!("cannot reshard {} ({node}): {}", group.name, printable(&reason));
            }
        }
        for (name, digest) in &facts.libraries {
            let is_same = *libraries.entry(name).or_insert(digest) == digest;
            ensure!(is_same, "the function library {name:?} differs between the old shards");
        }
    }
    let keys: usize = facts.iter().map(|it| it.keys).sum();
    let mut text = format!("plan: move {keys} keys, from {sources} to {targets} shards\n");
    for parent in facts.iter().flat_map(|it| &it.watched) {
        text += &format!("  warning: {}\n", printable(&also_fences(parent)));
    }
    for (at, group) in new.iter_mut().enumerate() {
        let (own, name) = (group.facts(0).await?, &group.name);
        if unsettled.iter().all(|it| it.0 != sources + at) {
            let is_free = own.record.is_none_or(|it| it.phase.is_decided() && it.phase.serves());
            ensure!(is_free, "{name} is not empty: it is the source of another resharding");
            ensure!(own.is_empty, "{name} is not empty: it has keys, functions or search indexes");
        }
        ensure!(!own.forwards, "{name} has --routing forward, which cluster clients cannot use");
        let keeps_password = facts[0].has_password || !own.has_password;
        ensure!(
            keeps_password,
            "{name} would lose its password; set one in the old deployment too"
        );
        if own.value_bytes_max < facts[0].value_bytes_max {
            text += &format!("  warning: {name} has a lower --max-value-bytes\n");
        }
        let bytes: u64 = facts.iter().filter_map(|it| it.bytes.get(at)).sum();
        let inherited = [own.default_maxmemory, facts[0].configured_maxmemory.unwrap_or(0)];
        let limit = own.configured_maxmemory.or(inherited.into_iter().filter(|it| *it > 0).min());
        if let Some(limit) = limit.filter(|limit| (1..bytes).contains(limit)) {
            bail!("{name} is too small: it would get {bytes} bytes, and its maxmemory is {limit}");
        }
        text += &format!("  {name} ({}) gets {bytes} bytes\n", group.client.endpoint());
    }
    text += &format!(
        "  users and settings: those of the old deployment\n  lost: nothing; clients wait for at \
         most {pause_ms} ms\n  fenced: all old nodes, which then redirect to the new ones"
    );
    if !unsettled.is_empty() {
        text += "\n  an unfinished attempt is cancelled first";
    }
    let json = json!({ "changed": false, "keys": keys, "from": sources, "to": targets });
    Ok(Report { text, json })
}

async fn check_clocks(groups: &mut [Participant]) -> anyhow::Result<()> {
    let (began, mut latest, mut earliest) = (Instant::now(), i64::MIN, i64::MAX);
    for group in groups {
        let asked_ms = began.elapsed().as_millis() as i64;
        let time_ms = group.facts(0).await?.time_ms as i64;
        // These are the bounds of the clocks' readings at `began`.
        latest = latest.max(time_ms - began.elapsed().as_millis() as i64);
        earliest = earliest.min(time_ms - asked_ms);
        let (name, skew_ms) = (&group.name, latest - earliest);
        ensure!(
            skew_ms <= CLOCK_SKEW_MS_MAX,
            "the clock of {name} differs by {skew_ms} ms; set it"
        );
    }
    Ok(())
}
