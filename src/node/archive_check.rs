//! Keeps nodes that all start empty from founding a cluster beside an archive that holds data.
//!
//! An empty node holds founding until it has seen that the archive is empty. It still joins a
//! cluster that exists. With `--archive-restore`, the first founder restores the archive's end, and
//! the others join it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use raftkv_frontends::task;
use raftkv_ops::archive::{Replayed, Target};
use raftkv_ops::config::{ArchiveConfig, Config};
use raftkv_ops::persist::new_cluster::NewCluster;
use raftkv_ops::vital::vital;
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::NodeId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::archive::offload;
use crate::node::founding::{Due, Gate};
use crate::node::shared::{Shared, StopRequest};
use crate::node::startup::rejoin;
use crate::node::startup::restoration::Restart;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const RESTORE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

// `/readyz` shows these to anyone, so the details go to the log.
const CHECKING: &str = "checking whether the archive holds the data of an earlier cluster";
const UNREADABLE: &str = "the archive cannot be read, and may hold the data of an earlier cluster; \
                          see this node's log";
const HAS_DATA: &str = "the archive holds the data of an earlier cluster; start a node that has \
                        that data, restart all nodes with --archive-restore, run 'raftkv restore' \
                        for one node, or give --archive a new location to start empty";
const RESTORING: &str = "the archive holds the data of an earlier cluster; once all nodes run and \
                         are empty, the one with the lowest id restores it";
const RESTORE_FAILED: &str = "restoring the archive has failed; see this node's log";

/// The check of an empty node. It ends when dropped.
#[derive(Debug, Default)]
pub(crate) struct FoundingCheck(JoinSet<Option<Replayed>>);

impl FoundingCheck {
    /// Holds founding if the node has an archive and no cluster. Call it before the log is loaded.
    pub(super) fn start(config: &Config, dir: &DataDir, shared: &Arc<Shared>) -> Self {
        let mut check = Self::default();
        if let Some(config) = config.archive().filter(|_| dir.cluster().is_none()) {
            shared.founding.hold(CHECKING.to_owned());
            check.0.spawn(vital("archive-check", decide(config.clone(), Arc::clone(shared))));
        }
        check
    }

    /// After [`StopRequest::Restore`], replaces the closed, empty directory by the replayed state.
    pub(crate) async fn restore(mut self, dir: PathBuf, node: NodeId) -> anyhow::Result<Restart> {
        let replayed = self.0.join_next().await.transpose()?.flatten();
        let replayed = replayed.context("the archive was not replayed")?;
        let (old, source, new) = (replayed.meta.last, replayed.cluster, NewCluster::draw());
        let create = move || {
            rejoin::discard(&dir, node)?;
            anyhow::Ok(replayed.create_directory(&dir.into(), node, new)?)
        };
        task::spawn_blocking(create).await?.context("cannot store the restored archive")?;
        tracing::warn!(%source, index = old.index, cluster = %new.id, "restored the archive");
        sleep(new.start_delay(old)).await;
        Ok(Restart)
    }
}

/// Releases the hold, or stops the node and returns the state that it must restore.
async fn decide(config: ArchiveConfig, shared: Arc<Shared>) -> Option<Replayed> {
    let finds_cluster = async {
        while shared.founding.due().await != Due::Never {
            sleep(POLL_INTERVAL).await;
        }
    };
    let replayed = tokio::select! {
        biased;
        () = finds_cluster => None,
        replayed = examine(&config, &shared.founding) => replayed,
    };
    replayed.inspect(|_| shared.request_stop(StopRequest::Restore))
}

async fn examine(config: &ArchiveConfig, gate: &Gate) -> Option<Replayed> {
    let (location, mut logged) = (&config.location, "");
    let mut hold = |reason: &'static str, cause: Option<anyhow::Error>| {
        gate.hold(reason.to_owned());
        if let Some(cause) = cause.filter(|_| std::mem::replace(&mut logged, reason) != reason) {
            tracing::error!(%location, "founding no cluster: {cause:#}");
        }
    };
    loop {
        let archive = config.archive.clone();
        match offload(move || archive.clusters()).await.and_then(|listed| Ok(listed?)) {
            Ok(clusters) if clusters.is_empty() => {
                gate.release();
                return None;
            }
            Ok(_) if config.restores => {
                hold(RESTORING, None);
                match replay(config, gate).await {
                    Ok(replayed) => return replayed,
                    Err(error) => hold(RESTORE_FAILED, Some(error)),
                }
                sleep(RESTORE_RETRY_INTERVAL).await;
            }
            Ok(_) => hold(HAS_DATA, None),
            Err(error) => hold(UNREADABLE, Some(error)),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Replays the archive in memory, while the node answers its probes and its peers.
async fn replay(config: &ArchiveConfig, gate: &Gate) -> anyhow::Result<Option<Replayed>> {
    if gate.due().await != Due::First {
        return Ok(None);
    }
    tracing::warn!(location = %config.location, "all nodes are empty; restoring the archive");
    let (archive, waiter) = (config.archive.clone(), Arc::new(()));
    let waiting = Arc::downgrade(&waiter);
    let replay = move || {
        archive.choose(None, Target::End)?.replay(Target::End, &mut |_| waiting.strong_count() > 0)
    };
    let replayed = offload(replay).await??;
    replayed.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Ok((gate.due().await == Due::First).then_some(replayed))
}
