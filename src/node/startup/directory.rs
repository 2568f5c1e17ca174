//! Opens the data directory, and decides whether a node with few or no peers in its flags belongs
//! to a larger cluster.
//!
//! A founder's flags do not name the nodes that joined later. If it has lost its log, their polls
//! are its only evidence of them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use raftkv_frontends::task;
use raftkv_ops::config::Config;
use raftkv_ops::tls::node::NodeTls;
use raftkv_storage::data_dir::{self, DataDir};
use raftkv_storage::types::ClusterId;
use raftkv_storage::wal::WalOptions;
use tokio::sync::mpsc;

use crate::node::markers::removed;
use crate::node::peers::contacts::Caller;
use crate::node::peers::reports::ReportEvent;
use crate::node::servers::grpc::GrpcServer;
use crate::persist;
use crate::raft::Replayed;
use crate::replica::LISTENING_MS;
use crate::transport::network::Network;

const FOUNDING_DELAY: Duration = Duration::from_millis(LISTENING_MS);
/// How long `--repair` waits for a member, if the flags name none.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(3);
const NO_PEER: &str = "--repair: needs another node to recover from, but --grpc-peers names none \
                       and no member has called; start the other members, or add --join";

/// Locks the data directory and starts the gRPC server, which sends its polls to `events`.
pub(crate) async fn open(
    config: &Config,
    tls: Option<&Arc<NodeTls>>,
    network: Arc<Network>,
    events: mpsc::Sender<ReportEvent>,
    polls: &mut mpsc::Receiver<ReportEvent>,
) -> anyhow::Result<(DataDir, GrpcServer)> {
    let is_founder = config.membership().join.is_empty();
    let needs_peer = config.repair && is_founder && config.peers.is_empty();
    // A refused repair must not create the directory.
    let is_deferred = needs_peer && !config.data_dir.join("IDENTITY").exists();
    let locked = (!is_deferred).then(|| lock(config)).transpose()?;
    if let Some(tls) = tls {
        tls.members.add(config.peers.keys().copied());
    }
    let grpc = GrpcServer::start(config, tls.cloned(), network, events).await;
    let grpc = if needs_peer { grpc.context("--repair")? } else { grpc? };
    let found = if needs_peer {
        let known = locked.as_ref().and_then(DataDir::cluster);
        Some(wait_for_member(polls, tls, known, REPAIR_TIMEOUT).await.context(NO_PEER)?)
    } else if is_founder && config.peers.len() < 2 && locked.as_ref().is_some_and(is_new) {
        wait_for_member(polls, tls, None, FOUNDING_DELAY).await
    } else {
        None
    };
    let mut data_dir = locked.map_or_else(|| lock(config), Ok)?;
    if let Some(cluster) = found.filter(|_| is_new(&data_dir)) {
        tracing::warn!(%cluster, "the data directory is empty, but this node is a member; rejoining");
        enter_cluster(&mut data_dir, cluster)?;
    }
    Ok((data_dir, grpc))
}

fn lock(config: &Config) -> anyhow::Result<DataDir> {
    let (path, node) = (&config.data_dir, config.node);
    if config.archive().is_some_and(|archive| archive.restores) {
        data_dir::discard_interrupted_restore(&path.clone().into())?;
    }
    let open = if config.repair { DataDir::open_for_repair } else { DataDir::open };
    let data_dir = open(path, node).map_err(|error| advise(error, config))?;
    let is_removed = removed::is_set(path, data_dir.cluster());
    if is_removed && !config.membership().auto_join {
        bail!("{}: node {node} was removed from its cluster; {}", path.display(), removed::ADVICE);
    }
    if !is_removed && is_new(&data_dir) {
        // A crash has interrupted the discarding of a removed node's data.
        removed::clear(path);
    }
    Ok(data_dir)
}

fn is_new(data_dir: &DataDir) -> bool {
    let is_intact = data_dir.has_identity() && data_dir.check_vote().is_ok();
    is_intact && data_dir.cluster().is_none() && data_dir.hard_state().term == 0
}

/// Waits for a poll from a reconfigured cluster that lists this node, and returns its id.
async fn wait_for_member(
    polls: &mut mpsc::Receiver<ReportEvent>,
    tls: Option<&Arc<NodeTls>>,
    known: Option<ClusterId>,
    timeout: Duration,
) -> Option<ClusterId> {
    if let Some(tls) = tls {
        tls.members.set_discovering(true);
    }
    let caller = tokio::time::timeout(timeout, next_member(polls, known)).await.ok().flatten();
    if let Some(tls) = tls {
        tls.members.add(caller.iter().map(|caller| caller.id));
        tls.members.set_discovering(false);
    }
    caller?.cluster
}

/// Waits for a poll from a reconfigured cluster that lists this node.
pub(super) async fn next_member(
    polls: &mut mpsc::Receiver<ReportEvent>,
    known: Option<ClusterId>,
) -> Option<Box<Caller>> {
    loop {
        if let ReportEvent::Requested { caller: Some(caller), .. } = polls.recv().await?
            && caller.is_reconfigured
            && caller.cluster.is_some_and(|id| known.is_none_or(|known| known == id))
        {
            return Some(caller);
        }
    }
}

/// Makes a directory without a log part of an existing cluster. The recovery mark comes first:
/// a cluster id with neither log nor mark would count as corruption.
pub(super) fn enter_cluster(data_dir: &mut DataDir, cluster: ClusterId) -> anyhow::Result<()> {
    data_dir.record_vote(data_dir.hard_state(), true)?;
    Ok(data_dir.record_identity(Some(cluster))?)
}

/// Reads the snapshot and the log on a worker thread.
pub(super) async fn recover(
    config: &Config,
    data_dir: DataDir,
    lease_grant_us: u64,
) -> anyhow::Result<(persist::Opened, Replayed)> {
    let wal_options =
        WalOptions { segment_bytes: config.wal_segment_bytes, ..WalOptions::new(config.node) };
    let recover = if config.repair { persist::repair_within } else { persist::recover_within };
    let memory_bytes = config.limits.cached_log_bytes();
    let entry_bytes_max = config.limits.accepted_entry_bytes();
    let open = move || {
        let (mut opened, replayed) = recover(data_dir, wal_options, memory_bytes)?;
        opened.wal.allow_commands_of(entry_bytes_max);
        opened.data_dir.record_lease_grant(lease_grant_us)?;
        Ok((opened, replayed))
    };
    task::spawn_blocking(open)
        .await
        .context("recovery from the data directory failed")?
        .map_err(|error| advise(error, config))
}

/// Adds recovery advice to a corruption error.
fn advise(error: raftkv_storage::Error, config: &Config) -> anyhow::Error {
    if !error.is_damage() {
        return error.into();
    }
    let advice = if config.repair {
        "no intact copy of the term and vote remains, so this node must not rejoin under the same \
         id; nothing was changed"
    } else if config.peers.is_empty() && config.membership().join.is_empty() {
        "if there is no other node to recover from, restore the data directory from a backup; if \
         other nodes have joined, start this node once with --repair"
    } else {
        "nothing was served or changed; if a majority of the other nodes is healthy, start this \
         node once with --repair: it quarantines the damaged files, resynchronises from the \
         leader, and votes again once it has caught up"
    };
    anyhow::anyhow!("{error}; {advice}")
}
