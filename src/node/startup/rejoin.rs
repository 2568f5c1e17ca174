//! The directory of a removed node. With `--auto-join`, the node waits until its id is a member
//! again, and only then discards its data.
//!
//! It never asks to join by itself: a supervisor restarts a removed node until it is deleted, and
//! the node would leave a dead voter behind.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, anyhow};
use raftkv_frontends::access::TOKEN_FILE;
use raftkv_frontends::task;
use raftkv_ops::config::Config;
use raftkv_ops::tls::node::NodeTls;
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::{ClusterId, NodeId};
use tokio::sync::mpsc;

use super::directory::{enter_cluster, next_member};
use super::restoration::Restart;
use crate::node::markers::{incarnation, removed};
use crate::node::peers::reports::ReportEvent;

/// The files of the node and the frontends. The directory may hold others, which are the user's.
const MARKERS: [&str; 6] = ["DIVERGED", "INCARNATION", "RESTORED", "SEEDS", TOKEN_FILE, "USERS"];

/// Marks the directory as removed, and returns the error with which the node ends.
pub(super) fn mark_removed(config: &Config, cluster: ClusterId) -> anyhow::Error {
    removed::store(&config.data_dir, Some(cluster));
    if config.membership().auto_join {
        return Restart.into();
    }
    anyhow!("node {} was removed from its cluster; {}", config.node, removed::ADVICE)
}

/// Waits for a poll from a cluster that has added this id again, and empties the directory.
pub(super) async fn wait_and_discard(
    config: &Config,
    data_dir: DataDir,
    tls: Option<&NodeTls>,
    polls: &mut mpsc::Receiver<ReportEvent>,
) -> anyhow::Result<Restart> {
    tracing::warn!(
        "this node was removed from the cluster, and waits; to add it again, run 'raftkv cluster \
         set-members', or start it with an empty --data-dir"
    );
    let (ours, path, node) = (data_dir.cluster(), config.data_dir.clone(), config.node);
    let own = incarnation::load(&path, ours).context("cannot read the INCARNATION file")?;
    if let Some(tls) = tls.filter(|_| config.peers.is_empty()) {
        tls.members.set_discovering(true);
    }
    let cluster = loop {
        let caller = next_member(polls, None).await.context("the gRPC server has stopped")?;
        // A lagging member still polls the removed incarnation.
        let is_new = caller.recipient_incarnation > own || ours.is_some() && caller.cluster != ours;
        if let Some(cluster) = caller.cluster.filter(|_| is_new) {
            break cluster;
        }
    };
    tracing::warn!(%cluster, "this node's id was added again; deleting its old data, and joining");
    task::spawn_blocking(move || {
        discard_open(&path, data_dir)?;
        enter_cluster(&mut DataDir::open(&path, node)?, cluster)
    })
    .await??;
    Ok(Restart)
}

/// Empties the data directory of a stopped node. After a crash, the call can be repeated.
pub(crate) fn discard(path: &Path, node: NodeId) -> anyhow::Result<()> {
    discard_open(path, DataDir::open(path, node)?)?;
    // A directory that rejoins keeps this file, without which it would accept plaintext for a time.
    delete(&path.join("TLS"))
}

fn delete(file: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot delete {}", file.display())),
    }
}

fn discard_open(path: &Path, data_dir: DataDir) -> anyhow::Result<()> {
    MARKERS.iter().try_for_each(|name| delete(&path.join(name)))?;
    data_dir.discard()?;
    // Until here it has kept the node from starting on a part of its data.
    removed::clear(path);
    Ok(())
}
