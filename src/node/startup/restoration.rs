//! Start-up of a restored or recovered node: creates its split guard, and carries out an adoption.

use std::io;
use std::path::PathBuf;

use anyhow::Context;
use raftkv_frontends::task;
use raftkv_ops::config::Config;
use raftkv_storage::members::Roster;

use crate::node::markers::restored;
use crate::persist::{Opened, adoption};
use crate::replica::{Origin, Restoration, SplitGuard};

/// The error with which a node ends in order to start again, as after an adoption. It is not a
/// failure.
#[derive(Debug, thiserror::Error)]
#[error("this node has changed its cluster or its membership; start it again")]
pub(crate) struct Restart;

/// Returns the node's guard, once the state that it starts with is durable.
pub(super) async fn guard(
    config: &Config,
    opened: &Opened,
    has_join_flag: bool,
) -> anyhow::Result<SplitGuard> {
    let guard =
        |state| SplitGuard::new(config.peers.keys().copied().collect(), has_join_flag, state);
    let Some(cluster) = opened.data_dir.cluster() else { return Ok(guard(Restoration::default())) };
    // A leader's first command is a roster with its members.
    let is_unused = opened.recovered.entries.is_empty()
        && !opened.recovered.is_recovering
        && *opened.keyspace.cluster().roster == Roster::without_founders();
    let first = opened.snapshot.clone().zip(opened.recovered.snapshot.clone());
    let first = first.filter(|_| is_unused);
    let (dir, has_peers) = (config.data_dir.clone(), !config.peers.is_empty());
    let prepare = move || {
        let stored = restored::load(&dir, cluster).context("cannot read the RESTORED file")?;
        let mut state = stored;
        state.is_unconfirmed |= first.is_some();
        if !has_peers {
            // The node may serve writes now, which an adoption would drop.
            state.origin = None;
        } else if let Some((file, meta)) = first
            && let Some(&voter) = meta.configuration.voters.first()
        {
            let payload_hash = adoption::hash_payload(&file, io::sink())?;
            state.origin = Some(Origin { cluster, voter, last: meta.last, payload_hash });
        }
        if state != stored {
            restored::store(&dir, cluster, state).context("cannot write the RESTORED file")?;
        }
        anyhow::Ok(state)
    };
    Ok(guard(task::spawn_blocking(prepare).await??))
}

/// Moves the closed data directory into the cluster of `origin`. Succeeds with [`Restart`].
pub(crate) async fn adopt(data_dir: PathBuf, origin: Origin) -> anyhow::Result<Restart> {
    let adopted = task::spawn_blocking(move || adoption::adopt(data_dir.into(), origin)).await?;
    adopted.context("cannot move into the cluster that the peers restored")?;
    Ok(Restart)
}
