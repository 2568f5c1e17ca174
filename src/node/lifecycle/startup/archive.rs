//! Prepares an automatic restore: replays the archive, and asks whether its cluster still runs.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftkv_archive::{Replayed, Target};
use raftkv_config::ArchiveConfig;
use raftkv_replica::timeline::automatic::{Finding, Inquiry};
use raftkv_replica::timeline::{Advice, Purpose, begin};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::log::warn;
use raftkv_storage::members::Roster;
use raftkv_storage::types::{ClusterId, Configuration};
use tokio::time::{Instant, sleep};

use crate::backup::offload::offload;
use crate::peers::reports::{self, NodeReport};
use crate::shared::NodeShared;

const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// The archived cluster.
struct Parent {
    cluster: ClusterId,
    members: Configuration,
    /// The first roster of its restore, which lists the nodes to ask.
    roster: Roster,
    shard: Option<Shard>,
    /// The time at which its archive ended before the replay.
    end_ms: u64,
}

/// Returns the state to restore. Waits for as long as the archived deployment runs.
pub(super) async fn prepare(
    config: &ArchiveConfig,
    shared: &NodeShared,
) -> anyhow::Result<Replayed> {
    loop {
        let (mut state, end_ms) = replay(config).await?;
        let parent = Parent {
            cluster: state.cluster,
            members: state.meta.configuration.clone(),
            roster: begin(&state.keyspace.cluster().roster, &state.meta, state.purpose),
            shard: state.keyspace.cluster().shard.map(|claim| claim.shard),
            end_ms,
        };
        let (finding, answers) = ask(&parent, shared).await;
        for NodeReport { node, cluster, report, .. } in answers {
            if cluster == Some(state.cluster) && report.last > state.meta.last {
                warn!(peer = %node, last = %report.last, "an old node has unarchived entries");
            }
        }
        if finding == Finding::Lost {
            return Ok(state);
        }
        warn!(cluster = %state.cluster, "{}", Advice::PARENT_RUNS);
        let hold = shared.founding.hold.send_replace(Some(Advice::PARENT_RUNS));
        state.purpose = wait(&parent, config, shared).await?;
        shared.founding.hold.send_replace(hold);
        if state.purpose == Purpose::Copy {
            warn!("the archived cluster does not write to this archive; restoring a separate copy");
            return Ok(state);
        }
        // The next replay includes the writes that the parent has archived during the wait.
    }
}

async fn wait(
    parent: &Parent,
    config: &ArchiveConfig,
    shared: &NodeShared,
) -> anyhow::Result<Purpose> {
    let (began, mut inquiry, mut has_grown) = (Instant::now(), Inquiry::default(), false);
    loop {
        let (mut finding, answers) = ask(parent, shared).await;
        // An archive also stops growing if its cluster cannot write to it.
        let mut alarms = answers.iter().flat_map(|it| &it.report.health).flat_map(|it| &it.alarms);
        if finding == Finding::ParentServes
            && alarms.any(|it| matches!(&*it.code, "archive_failed" | "archive_lagging"))
        {
            finding = Finding::Running;
        }
        let folder = config.archive.cluster(parent.cluster);
        has_grown =
            has_grown || offload(move || folder.catalog()).await??.lifetime_ms().1 > parent.end_ms;
        let now_ms = began.elapsed().as_millis() as u64;
        if let Some(purpose) = inquiry.step(now_ms, finding, has_grown) {
            return Ok(purpose);
        }
        sleep(ASK_INTERVAL).await;
    }
}

async fn ask(parent: &Parent, shared: &NodeShared) -> (Finding, Vec<NodeReport>) {
    let Parent { members, roster, shard, .. } = parent;
    let polls =
        roster.fenced.iter().map(|(_, id, grpc)| reports::ask(*id, grpc, shared.tls.clone()));
    let answers = Vec::from_iter(join_all(polls).await.into_iter().flatten());
    let peers = Vec::from_iter(answers.iter().map(NodeReport::peer));
    (Finding::of(members, roster, *shard, &peers), answers)
}

/// Replays the archive in memory, until the future is dropped. Also returns the time of its end.
async fn replay(config: &ArchiveConfig) -> anyhow::Result<(Replayed, u64)> {
    warn!(location = %config.location, "all nodes are empty; restoring the archive");
    let (archive, waiter) = (config.clone(), Arc::new(()));
    let waiting = Arc::downgrade(&waiter);
    let replay = move || {
        let catalog = archive.newest_catalog()?;
        let state = catalog.replay(Target::End, &mut |_| waiting.strong_count() > 0);
        state.map(|state| (state, catalog.lifetime_ms().1))
    };
    let replayed = offload(replay).await??;
    replayed.0.warnings.iter().for_each(|warning| warn!("{warning}"));
    Ok(replayed)
}
