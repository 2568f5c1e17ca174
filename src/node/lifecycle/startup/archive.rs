//! Prepares an automatic restore: replays the archive, and asks whether its cluster still runs.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use raftkv_archive::{Catalog, Replayed, Target};
use raftkv_config::ArchiveConfig;
use raftkv_replica::timeline::automatic::{Finding, Inquiry};
use raftkv_replica::timeline::begin;
use raftkv_storage::types::ClusterId;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::empty::RESTORE_RETRY_INTERVAL;
use crate::backup::offload::offload;
use crate::peers::reports::{self, NodeReport};
use crate::shared::NodeShared;

const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// The newest cluster in the archive, and the time of its last object.
type End = (ClusterId, u64);

/// Returns the state to restore. Waits for as long as the archived deployment may run.
pub(super) async fn prepare(
    config: &ArchiveConfig,
    shared: &NodeShared,
) -> anyhow::Result<Replayed> {
    let mut silent = None;
    loop {
        let (state, end) = replay(config).await?;
        if let Some(state) = wait(state, end, &mut silent, config, shared).await? {
            return Ok(state);
        }
    }
}

/// Returns the state once it may be restored, or `None` if it is outdated by then. `silent` is the
/// end at which a wait has seen the archive stop.
async fn wait(
    state: Replayed,
    mut end: End,
    silent: &mut Option<End>,
    config: &ArchiveConfig,
    shared: &NodeShared,
) -> anyhow::Result<Option<Replayed>> {
    let (cluster, parent) = (state.cluster, state.meta.clone());
    let roster = begin(&state.keyspace.cluster().roster, &parent, state.purpose);
    let shard = state.keyspace.cluster().shard.map(|claim| claim.shard);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let age_ms = (now.as_millis() as u64).saturating_sub(end.1);
    let mut inquiry = Inquiry::new(if *silent == Some(end) { u64::MAX } else { age_ms });
    let (began, mut state) = (Instant::now(), Some(state));
    let now_ms = || began.elapsed().as_millis() as u64;
    while end.0 == cluster {
        let asked_ms = now_ms();
        let polls = roster.fenced.iter().map(|it| reports::ask(it.1, &it.2, shared.tls.clone()));
        let answers = join_all(polls).await;
        let peers = Vec::from_iter(answers.iter().map(|it| it.as_ref().map(NodeReport::peer)));
        let mut members = answers.into_iter().flatten().filter(|it| it.cluster == Some(cluster));
        let finding = match Finding::of(&parent.configuration, &roster, shard, &peers) {
            Finding::ParentServes if members.any(|it| cannot_archive(&it)) => Finding::Running,
            finding => finding,
        };
        inquiry.is_forced = *shared.founding.is_forced.borrow();
        let (before, archive) = (end, config.clone());
        if inquiry.needs_listing(finding) {
            match offload(move || archive.newest_catalog()).await? {
                Ok(catalog) => end = end_of(&catalog),
                Err(error) => {
                    warn!(%error, "cannot check the archive; retrying");
                    inquiry.step(asked_ms..now_ms(), finding, None);
                    sleep(RESTORE_RETRY_INTERVAL).await;
                    continue;
                }
            }
        }
        if let Some(outdated) = state.take_if(|_| end != before) {
            offload(move || drop(outdated)).await?;
        }
        if let Some(purpose) = inquiry.step(asked_ms..now_ms(), finding, Some(end != before)) {
            *silent = Some(end);
            let Some(mut state) = state else { break };
            state.purpose = purpose;
            for NodeReport { node, report, .. } in members.filter(|it| it.report.last > parent.last)
            {
                warn!(peer = %node, last = %report.last, "an old node has unarchived entries");
            }
            return Ok(Some(state));
        }
        if let Some(hold) = inquiry.explain(finding, &parent.configuration, &peers)
            && shared.founding.hold.send_replace(Some(hold.clone())).as_ref() != Some(&hold)
        {
            warn!(%cluster, "{hold}");
        }
        sleep(ASK_INTERVAL).await;
    }
    Ok(None)
}

/// The archive of such a node stops growing although it is no separate copy.
fn cannot_archive(answer: &NodeReport) -> bool {
    let mut alarms = answer.report.health.iter().flat_map(|it| &it.alarms);
    alarms.any(|it| matches!(&*it.code, "archive_failed" | "archive_lagging"))
}

fn end_of(catalog: &Catalog) -> End {
    (catalog.folder().id(), catalog.lifetime_ms().1)
}

/// Replays the archive in memory, until the future is dropped.
async fn replay(config: &ArchiveConfig) -> anyhow::Result<(Replayed, End)> {
    let location = &config.location;
    warn!(%location, "all nodes are empty; restoring the archive if its cluster has stopped");
    let (archive, waiter) = (config.clone(), Arc::new(()));
    let waiting = Arc::downgrade(&waiter);
    let replay = move || {
        let catalog = archive.newest_catalog()?;
        let state = catalog.replay(Target::End, &mut |_| waiting.strong_count() > 0);
        state.map(|state| (state, end_of(&catalog)))
    };
    let replayed = offload(replay).await??;
    replayed.0.warnings.iter().for_each(|warning| warn!("{warning}"));
    Ok(replayed)
}
