//! Opens, describes and changes the data directory for the start-up decision.

use std::sync::Arc;

use anyhow::Context;
use raftkv_config::{Config, checks};
use raftkv_raft::Replayed;
use raftkv_replica::persist;
use raftkv_replica::timeline::shards::Data;
use raftkv_replica::timeline::startup::{Decision, Directory, Wait};
use raftkv_storage::data_dir::{self, DataDir, Marker};
use raftkv_storage::types::ClusterId;
use raftkv_storage::wal::WalOptions;
use raftkv_support::task;
use raftkv_tls::node::NodeTls;
use raftkv_transport::connection::network::Network;
use tokio::sync::mpsc;
use tracing::warn;

use super::promotion;
use super::survey::{Polls, Survey};
use crate::disk::markers;
use crate::disk::stamp::{self, Provenance};
use crate::peers::reports::ReportEvent;
use crate::servers::grpc::GrpcServer;
use crate::shards;

/// Locks the data directory, and starts the gRPC server, which sends its polls to `events`. A node
/// that must first listen for an existing cluster does so here, before clients can connect.
pub(crate) async fn open(
    config: &Config,
    tls: Option<&Arc<NodeTls>>,
    network: Arc<Network>,
    events: mpsc::Sender<ReportEvent>,
    polls: &mut Polls,
) -> anyhow::Result<(DataDir, Survey, GrpcServer)> {
    let mut survey = Survey::new(config, tls.cloned());
    // A refused repair must not create the directory.
    let is_deferred = config.repair && !config.data_dir.join("IDENTITY").exists();
    let locked = (!is_deferred).then(|| lock(config, &mut survey)).transpose()?;
    tls.iter().for_each(|tls| tls.members.add(config.peers.keys().copied()));
    let grpc = GrpcServer::start(config, tls.cloned(), network, events).await;
    let grpc = if config.repair { grpc.context("--repair")? } else { grpc? };
    while survey.decide(config)? == Decision::Wait(Wait::Listening) {
        survey.listen(polls, true).await;
    }
    Ok((locked.map_or_else(|| lock(config, &mut survey), Ok)?, survey, grpc))
}

fn lock(config: &Config, survey: &mut Survey) -> anyhow::Result<DataDir> {
    let path = &config.data_dir;
    if survey.facts.flags.archive_restore {
        data_dir::discard_interrupted_restore(&path.into())?;
    }
    let open = if config.repair { DataDir::open_for_repair } else { DataDir::open };
    let dir = open(path, config.node).or_else(|error| {
        // Prefer a configuration error, if there is one: it has its own exit status.
        checks::check_data_dir(config)?;
        Err(advise(error, config))
    })?;
    describe(config, &dir, survey).map(|()| dir)
}

/// Adds the directory's facts to the survey. Fails if they make the node refuse to start.
pub(super) fn describe(config: &Config, dir: &DataDir, survey: &mut Survey) -> anyhow::Result<()> {
    let path = &config.data_dir;
    promotion::read_markers(path, dir, survey)?;
    let (cluster, is_intact) = (dir.cluster(), dir.has_identity() && dir.check_vote().is_ok());
    let is_new = is_intact && cluster.is_none() && dir.hard_state().term == 0;
    let is_removed = survey.data_move.is_none() && markers::is_removed(path, cluster)?;
    if is_new && !is_removed {
        // These marker files describe data that has been deleted.
        Marker::Removed.write(path, None)?;
        Marker::Replace.write(path, None)?;
        Marker::Superseded.write(path, None)?;
        Marker::Served.write(path, None)?;
        Marker::Shards.write(path, None)?;
    }
    let takeover = Marker::Replace.read(path)?.unwrap_or_default();
    anyhow::ensure!(
        config.security.tls.is_some()
            || !takeover.contains(raftkv_replica::timeline::PARENT_USES_TLS),
        "this node was restored or recovered with --replace, and the old cluster uses TLS, so it \
         cannot see whether that serves; start it with the TLS files of a node of that cluster, or \
         repeat the command with --copy or --fence-old-cluster"
    );
    let removed = is_removed.then(|| markers::incarnation(path, cluster)).transpose()?;
    let data = shards::stored_shard(path)?.map_or(Data::Empty, Data::Of);
    survey.facts.directory = Directory { cluster, is_new, data, removed, ..Directory::default() };
    survey.decide(config).map(drop)
}

/// Makes a directory without a log part of an existing cluster. The recovery mark comes first:
/// a cluster id with neither log nor mark would count as corruption.
pub(super) fn enter_cluster(data_dir: &mut DataDir, cluster: ClusterId) -> anyhow::Result<()> {
    data_dir.record_vote(data_dir.hard_state(), true)?;
    Ok(data_dir.record_identity(Some(cluster))?)
}

/// Deletes the data of a removed node that `cluster` has added again.
pub(super) async fn start_over(
    config: &Config,
    data_dir: DataDir,
    cluster: ClusterId,
) -> anyhow::Result<()> {
    warn!(%cluster, "this node's id was added again; deleting its old data, and joining");
    let (path, node) = (config.data_dir.clone(), config.node);
    let rejoin = move || {
        data_dir.discard()?;
        enter_cluster(&mut DataDir::open(path, node)?, cluster)
    };
    task::spawn_blocking(rejoin).await?
}

/// Reads the snapshot and the log on a worker thread.
pub(super) async fn recover(
    config: &Config,
    data_dir: DataDir,
    lease_grant_us: u64,
) -> anyhow::Result<(persist::Opened, Replayed)> {
    let wal_options =
        WalOptions { segment_bytes: config.wal_segment_bytes, ..WalOptions::new(config.node) };
    let recover = if config.repair { persist::repair } else { persist::recover };
    let memory_bytes = config.limits.cached_log_bytes();
    let entry_bytes_max = config.limits.accepted_entry_bytes();
    let open = move || {
        let (mut opened, replayed) = recover(data_dir, wal_options, memory_bytes)?;
        opened.wal.allow_commands_of(entry_bytes_max);
        opened.data_dir.record_lease_grant(lease_grant_us)?;
        Ok((opened, replayed))
    };
    let result = task::spawn_blocking(open).await;
    let result = result.context("recovery from the data directory failed")?;
    result.map_err(|error| advise(error, config))
}

/// Makes a node whose directory is a copy recover, and stamps the directory. Returns whether the
/// node recovers for that reason.
pub(super) fn check_for_copy(
    config: &Config,
    opened: &mut persist::Opened,
) -> anyhow::Result<bool> {
    let path = &config.data_dir;
    let found = stamp::check(path).with_context(|| format!("{}/STAMP", path.display()))?;
    // A sole voter has no other node to ask, and an empty node asks the others anyway.
    let has_other_voter = persist::last_configuration(&opened.recovered)
        .is_some_and(|last| last.voters.iter().chain(&last.outgoing).any(|id| *id != config.node));
    let is_copy = match found {
        Provenance::Original => false,
        Provenance::Copy => has_other_voter,
        Provenance::EarlierCopy => has_other_voter && opened.recovered.is_recovering,
    };
    if is_copy {
        warn!(
            "the data directory is a copy, which may lack acknowledged writes; not voting until a \
             leader or all other voters have answered"
        );
        opened.data_dir.record_vote(opened.data_dir.hard_state(), true)?;
        opened.recovered.is_recovering = true;
    }
    // A node must start on a full disk, so that it can free space.
    if let Err(error) = stamp::renew(path, is_copy) {
        warn!(%error, "cannot write the STAMP file");
    }
    Ok(is_copy)
}

/// Adds recovery advice to a corruption error.
fn advise(error: raftkv_storage::Error, config: &Config) -> anyhow::Error {
    if !error.is_damage() {
        return error.into();
    }
    let advice = if config.repair {
        "no intact copy of the term and vote remains, so this node must not rejoin under the same \
         id; nothing was changed"
    } else if config.peers.is_empty() && config.membership.join.is_empty() {
        "if there is no other node to recover from, restore the data directory from a backup; if \
         other nodes have joined, start this node once with --repair"
    } else {
        "nothing was served or changed; if a majority of the other nodes is healthy, start this \
         node once with --repair: it quarantines the damaged files, resynchronises from the \
         leader, and votes again once it has caught up"
    };
    anyhow::anyhow!("{error}; {advice}")
}
