//! The move of a plaintext cluster to TLS, one restart per node.
//!
//! A node whose data directory last ran without TLS keeps using plaintext with the peers that have
//! no TLS yet. Once it has reached every member over TLS it refuses plaintext, and writes the `TLS`
//! file so that it does so after a restart too. Only a node that could also run without TLS makes
//! this transition: one on loopback, or with `--insecure-listen`.

use std::sync::Arc;
use std::time::Duration;

use raftkv_config::Config;
use raftkv_frontends::backend::Store;
use raftkv_storage::data_dir::Marker;
use raftkv_support::task;
use raftkv_tls::node::NodeTls;
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::handle::Handle;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Begins the transition if it is due. Call it before the gRPC port opens.
pub(crate) fn begin(config: &Config, tls: &NodeTls) {
    let has = |name: &str| config.data_dir.join(name).exists();
    if tls.config.may_transition && has("IDENTITY") && !has(&Marker::Tls.name()) {
        warn!("peers may use plaintext until this node has reached all members over TLS");
        tls.set_in_transition(true);
    }
}

/// Records whether the node requires TLS of its peers, now or at the end of its transition. The
/// data directory must be locked.
pub(crate) fn follow(
    config: &Config,
    tls: Option<&Arc<NodeTls>>,
    handle: &Handle,
) -> anyhow::Result<()> {
    let data_dir = config.data_dir.clone();
    let Some(tls) = tls.filter(|tls| !tls.config.allows_plaintext).cloned() else {
        // A file that remains only makes the next transition need --tls-mode mixed.
        let _ = Marker::Tls.write(data_dir, None);
        return Ok(());
    };
    if !tls.is_in_transition() {
        return Ok(Marker::Tls.write(data_dir, Some(""))?);
    }
    let handle = handle.clone();
    task::spawn(async move {
        let is_complete = || {
            let cluster = handle.cluster().borrow().clone();
            let mut peers = cluster.members.iter().filter(|member| member.id != cluster.node);
            !cluster.loading && peers.all(|peer| tls.has_reached(peer.id))
        };
        while !is_complete() {
            if timeout(CHECK_INTERVAL, handle.closed()).await.is_ok() {
                return;
            }
        }
        tls.set_in_transition(false);
        match task::spawn_blocking(move || Marker::Tls.write(data_dir, Some(""))).await {
            Ok(Err(error)) => error!("{error:#}"),
            _ => info!("all members use TLS; peers can no longer use plaintext"),
        }
    });
    Ok(())
}
