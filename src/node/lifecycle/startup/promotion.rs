//! The changes to a data directory when a standby site is promoted. A running node records its part
//! in a marker file, restarts, and then carries it out.
//!
//! The node with the longest log runs forced recovery. The restart frees its keyspace first, and
//! lets it answer probes meanwhile. Every other node moves its data aside once the new cluster
//! lists it.

use std::path::{Path, PathBuf};

use anyhow::Context;
use raftkv_frontends::Cluster;
use raftkv_replica::persist::forced_recovery::ForcedRecovery;
use raftkv_replica::persist::new_cluster::NewCluster;
use raftkv_storage::Error;
use raftkv_storage::data_dir::{DataDir, Marker, Survivor};
use raftkv_storage::log::{error, warn};
use raftkv_storage::types::{ClusterId, NodeId};

use super::restoration::Restart;
use super::survey::Survey;
use crate::backup::offload::offload;
use crate::peers::reports::parse_cluster_id;
use crate::process::clock;

/// An older promotion request is dropped: the node was down, and the main site may be back.
const REQUEST_AGE_MS_MAX: u64 = 60_000;

/// Makes the next start promote this node's site.
pub(crate) fn request(dir: &Path) -> Result<Restart, Error> {
    Marker::Promote.write(dir, Some(&format!("{}\n", clock::wall_ms()))).map(|()| Restart)
}

/// Returns whether a promotion is due, and deletes the request. Forced recovery is atomic, so a
/// crash leaves either the new cluster or a standby.
pub(super) fn take_request(dir: &Path) -> Result<bool, Error> {
    let Some(text) = Marker::Promote.read(dir)? else { return Ok(false) };
    Marker::Promote.write(dir, None)?;
    Ok(text.trim().parse().is_ok_and(|at_ms| clock::wall_ms().abs_diff(at_ms) < REQUEST_AGE_MS_MAX))
}

/// Runs forced recovery on the closed directory. After a failure the node restarts unchanged.
pub(super) async fn promote(dir: PathBuf) -> Restart {
    let recover = move || {
        let mut recovery = ForcedRecovery::prepare(Survivor::open(dir.into(), true)?)?;
        (recovery.fences, recovery.promotes_site) = (true, true);
        let (last, new) = (recovery.last, NewCluster::draw());
        recovery.commit(new).map(|_| (last, new))
    };
    match offload(recover).await.and_then(|result| Ok(result?)) {
        Ok((last, new)) => {
            warn!(cluster = %new.id, %last, "promoted this site from this node's log");
            tokio::time::sleep(new.start_delay(last)).await;
        }
        Err(cause) => error!("cannot promote this site: {cause:#}"),
    }
    Restart
}

/// Makes the next start move this node from `old` to the `successor`, of which `via` is a member.
pub(crate) fn request_rejoin(
    dir: &Path,
    old: &Cluster,
    successor: ClusterId,
    via: NodeId,
) -> anyhow::Result<()> {
    let fenced = old.cluster.context("this node has no cluster to leave")?;
    let peers = Vec::from_iter(old.members.iter().map(|member| member.id.as_str())).join(" ");
    Ok(Marker::Successor.write(dir, Some(&format!("{fenced} {successor} {via} {peers}\n")))?)
}

/// Moves the data aside if [`request_rejoin`] has asked for it. The marker file stays, because the
/// node may restart before it has a log that names its peers.
pub(super) fn rejoin(path: &Path, dir: &mut DataDir, survey: &mut Survey) -> anyhow::Result<()> {
    let text = Marker::Successor.read(path)?.unwrap_or_default();
    let mut words = text.split_whitespace();
    let mut next = || words.next().and_then(parse_cluster_id);
    let (Some(fenced), Some(cluster)) = (next(), next()) else { return Ok(()) };
    if dir.cluster() == Some(fenced) {
        let aside = dir.move_aside(cluster).context(
            "cannot move the fenced cluster's data aside; move the whole data directory away, and \
             start this node empty",
        )?;
        warn!(%cluster, aside = %aside.display(), "moved the old data aside; joining");
    }
    survey.has_rejoined = dir.cluster() == Some(cluster);
    if let Some(tls) = survey.tls.as_ref().filter(|_| survey.has_rejoined) {
        tls.members.add(words.filter_map(|id| id.parse().ok()));
    }
    Ok(())
}
