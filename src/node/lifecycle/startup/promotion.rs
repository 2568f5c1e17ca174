//! The changes to a data directory when a standby site is promoted, or a promotion is given up. A
//! running node records its part in a marker file, restarts, and then carries it out.
//!
//! The node with the longest log runs forced recovery. The restart frees its keyspace first, and
//! lets it answer probes meanwhile. Every other node joins once the new cluster lists it. All of
//! them move their old data aside, so that they can return to it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use raftkv_replica::persist::forced_recovery::ForcedRecovery;
use raftkv_replica::persist::new_cluster::{NewCluster, before_gap};
use raftkv_storage::Error;
use raftkv_storage::data_dir::{DataDir, Marker, Survivor};
use raftkv_storage::types::{ClusterId, NodeId};
use tracing::{error, warn};

use super::restoration::Restart;
use super::survey::Survey;
use crate::backup::offload::offload;
use crate::peers::reports::parse_cluster_id;
use crate::process::clock;

/// An older request is dropped: the node was down, and the main site may be back.
const REQUEST_AGE_MS_MAX: u64 = 20_000;

/// The part of a promotion that a start continues with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Recover,
    Gather,
}

/// Passes the operator's request to the next start.
pub(crate) fn request(dir: &Path, stage: Stage) -> Result<Restart, Error> {
    let suffix = if stage == Stage::Gather { " gather" } else { "" };
    Marker::Promote.write(dir, Some(&format!("{}{suffix}\n", clock::wall_ms()))).map(|()| Restart)
}

/// Takes the request from the directory, so that it ends if this process does.
pub(super) fn take_request(dir: &Path) -> Result<Option<Stage>, Error> {
    let Some(text) = Marker::Promote.read(dir)? else { return Ok(None) };
    Marker::Promote.write(dir, None)?;
    let (time, stage) =
        text.split_once(' ').map_or((text.trim(), Stage::Recover), |it| (it.0, Stage::Gather));
    let is_recent = time.parse().is_ok_and(|ms| clock::wall_ms().abs_diff(ms) < REQUEST_AGE_MS_MAX);
    Ok(is_recent.then_some(stage))
}

/// Runs forced recovery on the closed directory. After a failure the node becomes a standby again.
pub(super) async fn promote(dir: PathBuf) -> Restart {
    let path = dir.clone();
    let recover = move || {
        let mut recovery =
            ForcedRecovery::prepare(Survivor::open((&path).into(), true)?, u64::MAX, &mut |_| {})?;
        (recovery.fences, recovery.promotes_site) = (true, true);
        // A copy from another volume could fill this one, and split the longest log in two.
        let device = |name| path.join(name).metadata().ok().map(|it| it.dev());
        let mut volumes = ["wal", "snapshots"].into_iter().filter_map(device);
        recovery.keeps_old_data = volumes.all(|it| Some(it) == device("."));
        let (old, last, new) = (&recovery.configuration, recovery.last, NewCluster::draw());
        if recovery.keeps_old_data {
            request_join(&path, recovery.survivor.cluster, new.id, old.members(), true)?;
        }
        anyhow::Ok((last, recovery.commit(new)?, new))
    };
    let promoting = async {
        let (last, first, new) = offload(recover).await??;
        warn!(cluster = %new.id, %last, "promoted this site from this node's log");
        tokio::time::sleep(new.start_delay(before_gap(first))).await;
        anyhow::Ok(request(&dir, Stage::Gather)?)
    };
    promoting.await.inspect_err(|it| error!("cannot promote this site: {it:#}")).unwrap_or(Restart)
}

/// Makes the next start move this node from `old` to `new`, and accept connections from `peers`.
pub(crate) fn request_join(
    dir: &Path,
    old: Option<ClusterId>,
    new: ClusterId,
    peers: impl IntoIterator<Item = NodeId>,
    can_return: bool,
) -> anyhow::Result<()> {
    let old = old.context("this node has no cluster to leave")?;
    let peers = Vec::from_iter(peers.into_iter().map(|id| id.to_string())).join(" ");
    Marker::Candidate.write(dir, can_return.then(|| format!("{new}\n")).as_deref())?;
    Ok(Marker::Successor.write(dir, Some(&format!("{old} {new} {peers}\n")))?)
}

/// Makes the next start return this node to the parent. `ids` is the parent and the promoted
/// cluster; `None` takes both from the `SUCCESSOR` file.
pub(crate) fn request_return(dir: &Path, ids: Option<[ClusterId; 2]>) -> Result<Restart, Error> {
    let named = ids.map(|[parent, promoted]| format!("{parent} {promoted}\n"));
    Marker::Return.write(dir, named.or(Marker::Successor.read(dir)?).as_deref()).map(|()| Restart)
}

fn parse_ids(text: &str) -> Option<(ClusterId, ClusterId)> {
    let mut ids = text.split_whitespace().map(parse_cluster_id);
    ids.next()?.zip(ids.next()?)
}

/// A change of cluster that the marker files ask for.
#[derive(Clone, Copy, Debug)]
pub(super) enum DataMove {
    Back { parent: ClusterId, promoted: ClusterId },
    Aside { successor: ClusterId },
}

/// Reads the marker files into the survey. `SUCCESSOR` stays after a move, because the node may
/// restart before it has a log that names its peers.
pub(super) fn read_markers(path: &Path, dir: &DataDir, survey: &mut Survey) -> Result<(), Error> {
    if let Some((parent, promoted)) = Marker::Return.read(path)?.as_deref().and_then(parse_ids)
        && [Some(parent), Some(promoted)].contains(&dir.cluster())
    {
        survey.data_move = Some(DataMove::Back { parent, promoted });
        return Ok(());
    }
    let text = Marker::Successor.read(path)?.unwrap_or_default();
    let Some((old, successor)) = parse_ids(&text) else { return Ok(()) };
    survey.has_rejoined = dir.cluster() == Some(successor);
    if !survey.has_rejoined {
        survey.data_move = (dir.cluster() == Some(old)).then_some(DataMove::Aside { successor });
    } else if let Some(tls) = &survey.tls {
        tls.members.add(text.split_whitespace().skip(2).filter_map(|id| id.parse().ok()));
    }
    Ok(())
}

/// Moves the data. That takes dozens of syncs, during which the node must answer that it is
/// loading.
pub(super) fn move_data(
    path: &Path,
    mut dir: DataDir,
    change: DataMove,
) -> anyhow::Result<DataDir> {
    match change {
        DataMove::Back { parent, promoted } => {
            // The shard map of a promotion that has served names owners which no longer exist.
            if Marker::Candidate.read(path)? != Some(format!("{promoted}\n")) {
                Marker::Shards.write(path, None)?;
            }
            dir.move_back(promoted, parent).context("cannot take back the old cluster's data")?;
            Marker::Successor.write(path, None)?;
            Marker::Return.write(path, None)?;
            warn!(%promoted, cluster = %parent, "gave up the promotion; this node is a standby again");
        }
        DataMove::Aside { successor } => {
            let aside = dir.move_aside(successor).context(
                "cannot move the fenced cluster's data aside; move the whole data directory away, \
                 and start this node empty",
            )?;
            warn!(cluster = %successor, aside = %aside.display(), "moved the old data aside; joining");
        }
    }
    Ok(dir)
}
