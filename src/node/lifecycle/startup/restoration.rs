//! Start-up of a restored or recovered node, and the changes of a directory that need a restart.

use std::io;
use std::path::PathBuf;

use anyhow::Context;
use raftkv_archive::Replayed;
use raftkv_config::Config;
use raftkv_replica::persist::new_cluster::{NewCluster, before_gap};
use raftkv_replica::persist::{Opened, adoption};
use raftkv_replica::timeline::Origin;
use raftkv_storage::data_dir::{self, DataDir, Marker};
use raftkv_storage::types::Index;
use raftkv_support::task;
use tracing::{error, info, warn};

use crate::disk::markers::MarkerState;
use crate::disk::stamp;

/// The error with which a node ends in order to start again, as after an adoption. It is not a
/// failure.
#[derive(Debug, thiserror::Error)]
#[error("this node has changed its cluster or its membership; start it again")]
pub struct Restart;

/// Returns the markers that the node starts with, once they are durable.
pub(super) async fn load_markers(config: &Config, opened: &Opened) -> anyhow::Result<MarkerState> {
    let (cluster, roster) = (opened.data_dir.cluster(), &opened.keyspace.cluster().roster);
    // A leader's first command is a roster with its members.
    let is_unused = opened.recovered.entries.is_empty()
        && !opened.recovered.is_recovering
        && roster.is_reconfigured
        && roster.members.is_empty();
    let first = opened.snapshot.clone().zip(opened.recovered.snapshot.clone());
    let first = first.filter(|_| is_unused).zip(cluster);
    let (dir, has_peers) = (config.data_dir.clone(), !config.peers.is_empty());
    let prepare = move || {
        let mut marks = MarkerState::load(&dir, cluster)?;
        marks.guard.is_unconfirmed |= first.is_some();
        if !has_peers {
            // The node may serve writes now, which an adoption would drop.
            marks.guard.origin = None;
            Marker::Peers.write(&dir, None)?;
        } else if let Some(((file, meta), cluster)) = first
            && let Some(&voter) = meta.configuration.voters.first()
        {
            let payload_hash = adoption::hash_payload(&file, io::sink())?;
            marks.guard.origin = Some(Origin { cluster, voter, last: meta.last, payload_hash });
        }
        marks.store(&dir).map(|()| marks)
    };
    Ok(task::spawn_blocking(prepare).await??)
}

/// Replaces the closed, empty directory by a state from the archive.
pub(crate) async fn restore(
    dir: PathBuf,
    config: &Config,
    state: Replayed,
) -> anyhow::Result<Restart> {
    let (old, source, new) = (state.meta.last, state.cluster, NewCluster::draw());
    let (node, purpose) = (config.node, state.purpose);
    let create = move || {
        DataDir::open(&dir, node)?.discard()?;
        Marker::Tls.write(&dir, None)?;
        stamp::remove(&dir)?;
        anyhow::Ok(state.create_directory(&dir.into(), node, new)?)
    };
    let first = task::spawn_blocking(create).await?.context("cannot store the restored archive")?;
    warn!(%source, index = old.index, cluster = %new.id, ?purpose, "restored the archive");
    tokio::time::sleep(new.start_delay(before_gap(first))).await;
    Ok(Restart)
}

/// Moves the closed data directory into the cluster of `origin`. Succeeds with [`Restart`].
pub(crate) async fn adopt(data_dir: PathBuf, origin: Origin) -> anyhow::Result<Restart> {
    let adopted = task::spawn_blocking(move || adoption::adopt(data_dir.into(), origin)).await?;
    adopted.context("cannot move into the cluster that the peers restored")?;
    Ok(Restart)
}

/// Logs why the node gives up its restored data. `dropped` is its end, if it may be the newest.
pub(crate) fn announce_empty_start(dropped: Option<Index>) {
    let Some(index) = dropped else {
        return info!("a peer has restored the same or a newer backup; restarting to copy it");
    };
    error!(
        "this node gives up the backup that it has restored, which ends at index {index}, and \
         copies the data of its peers, which have restored another; 'raftkv cluster status' shows \
         the index of theirs; if this node's is higher, its later writes are only in its backup \
         file: import them, or stop all nodes and restore that file by name"
    );
}

/// Empties the closed data directory, whose restored data has never been served.
pub(crate) async fn start_empty(dir: PathBuf) -> anyhow::Result<Restart> {
    let discard = move || {
        stamp::remove(&dir)?;
        anyhow::Ok(data_dir::discard_restore(&dir.into())?)
    };
    let discarded = task::spawn_blocking(discard).await?;
    discarded.context("cannot delete the restored copy of this node's backup")?;
    Ok(Restart)
}
