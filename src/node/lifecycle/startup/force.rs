//! `raftkv force-start`: the operator's request that a starting node stop waiting for other nodes.
//!
//! The command creates the file `FORCE` in the data directory, and the node takes the request by
//! deleting it. A waiting node has no users yet, so access to the directory is the permission. The
//! request ends with the node's process, so it cannot act at a later disk loss as a flag would.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use tracing::warn;

use crate::shared::NodeShared;

const NAME: &str = "FORCE";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command waits for the node to take the request.
const TIMEOUT: Duration = Duration::from_secs(3);
/// An older file was left by a command that was killed.
const AGE_MAX: Duration = Duration::from_secs(10);

/// Makes the node that runs in `dir` go on without the nodes that it waits for, and returns its id.
/// Fails, and changes nothing, unless such a node takes the request within 3 s.
pub async fn force_start(dir: &Path) -> anyhow::Result<NodeId> {
    let (node, path) = (DataDir::owner(&dir.into())?, dir.join(NAME));
    File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    let deadline = Instant::now() + TIMEOUT;
    while path.exists() && Instant::now() < deadline {
        tokio::time::sleep(CHECK_INTERVAL / 5).await;
    }
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(node),
        Err(error) => Err(error).with_context(|| format!("cannot delete {}", path.display())),
        Ok(()) => bail!(
            "node {node} does not run in {}, or is in no wait that this command ends; nothing was \
             changed; start the node, and see its log or /readyz",
            dir.display()
        ),
    }
}

/// Takes requests for as long as the node may wait for others.
pub(super) async fn watch(dir: PathBuf, shared: Weak<NodeShared>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(shared) = shared.upgrade().filter(|it| !*it.founding.has_started.borrow()) else {
            return;
        };
        let path = dir.join(NAME);
        if matches!(task::spawn_blocking(move || take(&path)).await, Ok(true)) {
            warn!("'raftkv force-start' was run; no longer waiting for the missing nodes");
            shared.founding.is_forced.send_replace(true);
        }
    }
}

fn take(path: &Path) -> bool {
    let Ok(written) = fs::metadata(path).and_then(|file| file.modified()) else { return false };
    let age = written.elapsed().unwrap_or_else(|ahead| ahead.duration());
    age < AGE_MAX && fs::remove_file(path).is_ok()
}
