//! The node process: start-up and recovery, serving, and shutdown.
//!
//! ```text
//!  RESP, HTTP ──requests──▶              ──writes────▶ disk thread
//!  gRPC       ──messages──▶  event loop  ──messages──▶ transport (Raft, forwarded requests)
//!             ◀──replies───   (driver)   ──work──────▶ worker threads (snapshots, slow commands)
//!                                        ──jobs──────▶ script thread
//! ```
//!
//! All network I/O shares one runtime thread with the event loop, because passing a request to
//! another thread costs more than executing it.

mod clock;
mod disk;
mod diverged;
mod driver;
mod group_commit;
mod handle;
mod reports;
mod request;
mod servers;
mod shared;
mod snapshots;
mod subscriptions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use raftkv_frontends::resp::sentinel::PeerPorts;
use raftkv_frontends::{Cluster, Role};
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::{Configuration, NodeId};
use raftkv_storage::wal::WalOptions;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::service::Routes;
use tonic::transport::Endpoint;

use crate::config::{Config, ReadMode};
use crate::persist::{self, Writer};
use crate::raft::{Options, Recovered};
use crate::replica::{Replica, Settings};
use crate::router::Router;
use crate::transport::{Timeouts, Transport, listener};
use crate::vital::vital;
use disk::Disk;
use driver::{ClusterView, Driver, Forwarding, Monitor, Parts, Sources, TICK};
use handle::Handle;
use servers::{Servers, listen};
use shared::Shared;
use snapshots::Snapshots;

/// Messages from peers that wait for the loop; when it is full, the peers' streams wait.
const INBOUND_MAX: usize = 4096;
/// How long a former leader keeps redirecting clients before it exits. Many clients look for the
/// leader only after a redirect; after a disconnect, some wait ten seconds for their next refresh.
const DRAIN_PERIOD: Duration = Duration::from_secs(1);

/// The scope of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Only this node stops. A leader first transfers leadership and redirects its clients.
    Alone,
    /// The whole cluster stops, so leadership is not transferred.
    WithOthers,
}

/// Runs a node until `stop` resolves or a fatal error occurs.
pub async fn run(
    mut config: Config,
    stop: impl Future<Output = Stop> + Send + 'static,
) -> anyhow::Result<()> {
    // A caller may have lowered the segment size of a checked configuration.
    config.limits = config.limits.within_segment(config.wal_segment_bytes);
    let data_dir = open_data_dir(&config)?;
    let mut stop = Box::pin(stop);
    let (listeners, grpc_listener) = tokio::select! {
        listening = listen::listen_to_all(&config) => listening?,
        _ = &mut stop => return Ok(()),
    };
    config.set_resp_port(listeners.resp.local_addr()?.port());

    let (stop_driver, driver_stop) = oneshot::channel();
    let (cluster, known) = watch::channel(Arc::new(loading(&config)));
    let shared = Arc::new(Shared::new(&config));
    let peers = endpoints(&config)?;
    let (handle, requests) = Handle::new(known, Arc::clone(&shared), peers.clone());
    // Clients that connect while the log is replayed get an error, rather than a long wait.
    let sentinels = PeerPorts::default();
    let servers = Servers::start(listeners, &handle, &config, sentinels.clone())?;

    let (mut driver, sources, services) = tokio::select! {
        opened = open(&config, data_dir, cluster, shared, requests) => opened?,
        _ = &mut stop => return Ok(()),
    };
    let timeouts = Timeouts::from_election_ms(config.election_timeout_ms);
    let sentinel_port = config.clients.sentinel_port;
    let subscriptions = subscriptions::start(&handle, peers, timeouts, sentinel_port, sentinels);
    let services = services.add_service(subscriptions).add_service(handle.admin_service());
    let grpc = tokio::spawn(listener::serve_grpc(grpc_listener, services, timeouts));
    driver.set_loaded();
    tracing::info!(
        node = %config.node, grpc = config.grpc_port, http = config.http_port,
        resp = config.resp_port, sentinel = sentinel_port, "serving"
    );

    let stopping = async move {
        let stop = stop.await;
        tracing::info!("stopping");
        if stop == Stop::Alone && handle.transfer_leadership().await {
            tokio::time::sleep(DRAIN_PERIOD).await;
            // It may have been elected again.
            handle.transfer_leadership().await;
        }
        servers.stop().await;
    };
    // A separate task watches for signals, so that the event loop does not poll them on every
    // request. The event loop is not spawned: as the `block_on` future it is polled after every few
    // dozen tasks, however many are ready.
    let serving = tokio::spawn(async move {
        let ended = tokio::select! {
            error = grpc => Err(error?.context("the gRPC server stopped unexpectedly")),
            () = stopping => Ok(()),
        };
        let _ = stop_driver.send(());
        ended
    });
    vital("event-loop", driver.run(sources, driver_stop)).await?;
    serving.await??;
    let closed = tokio::task::spawn_blocking(move || driver.close_disk()).await;
    if !closed.context("cannot close the log")? {
        bail!("the last writes could not be made durable");
    }
    tracing::info!("stopped");
    Ok(())
}

fn open_data_dir(config: &Config) -> anyhow::Result<DataDir> {
    let data_dir = if config.repair {
        DataDir::open_for_repair(&config.data_dir, config.node)
    } else {
        DataDir::open(&config.data_dir, config.node)
    };
    data_dir.map_err(|error| advise(error, config))
}

/// What the frontends know while the log is replayed.
fn loading(config: &Config) -> Cluster {
    Cluster {
        node: config.node,
        role: Role::Follower,
        term: 0,
        leader: None,
        last_leader: None,
        loading: true,
        cluster: None,
        members: config.members.clone(),
    }
}

/// Recovers the node from its data directory and puts its parts together.
async fn open(
    config: &Config,
    data_dir: DataDir,
    cluster: watch::Sender<Arc<Cluster>>,
    shared: Arc<Shared>,
    requests: mpsc::Receiver<request::Request>,
) -> anyhow::Result<(Driver, Sources, Routes)> {
    let snapshot_dir = data_dir.snapshot_dir();
    let options = options(config);
    let opened = recover(config, data_dir, options.pledge_us()).await?;
    let bootstrap = Configuration::bootstrap(config.members.iter().map(|member| member.id));
    check_members(config, &opened.recovered, &bootstrap)?;

    let (inbound_sender, inbound) = mpsc::channel(INBOUND_MAX);
    let (done_sender, done) = mpsc::unbounded_channel();
    let (taken_sender, taken) = mpsc::unbounded_channel();
    let (limits, last) = (config.limits, opened.snapshot.as_ref());
    let snapshots =
        Snapshots::new(snapshot_dir.clone(), config.snapshot_log_bytes, limits, last, taken_sender);
    let newest = opened.snapshot.zip(opened.recovered.snapshot.clone());
    let diverged_at = diverged::open(&config.data_dir).context("cannot read the DIVERGED file")?;
    let replica =
        Replica::new(config.node, options, bootstrap, opened.recovered, opened.keyspace, seed())
            .with_limits(limits)
            .with_settings(Settings {
                priority: config.priority,
                maxmemory: limits.maxmemory(),
                ..Settings::default()
            })
            .with_diverged_at(*diverged_at.borrow());
    // What the directory says: a log without a snapshot has to be committed anew before it counts.
    let identity = opened.data_dir.cluster();
    cluster.send_modify(|cluster| Arc::make_mut(cluster).cluster = identity);
    let endpoints = endpoints(config)?;
    let election_timeout = Duration::from_millis(config.election_timeout_ms.into());
    let (report_service, reports) = reports::start(endpoints.clone(), election_timeout);
    let transport = Transport::with_timeouts(
        config.node,
        identity,
        endpoints.clone(),
        snapshot_dir,
        limits.message_bytes(),
        inbound_sender,
        Timeouts::from_election_ms(config.election_timeout_ms),
    );
    if let Some((path, meta)) = newest {
        transport.set_snapshot(path, meta);
    }
    let disk =
        Disk::start(Writer::new(opened.data_dir, opened.wal), limits.waiting_bytes(), done_sender)
            .context("cannot start the disk thread")?;
    if let Some(cluster) = identity {
        disk.set_cluster(cluster);
    }
    let (streams, forwarded) = transport.forwarding(endpoints);
    let services =
        Routes::new(transport.service()).add_service(report_service).add_service(streams.service());
    let router = Router::new(seed(), &replica, limits);
    let forwarding = Forwarding::new(router, streams, shared.routing, limits);
    let cluster = ClusterView::new(cluster, config.clone(), transport.clone());
    let monitor = Monitor::new(diverged_at);
    let parts = Parts { replica, disk, transport, forwarding, snapshots, cluster, shared, monitor };
    Ok((
        Driver::new(parts),
        Sources { requests, inbound, forwarded, reports, done, taken },
        services,
    ))
}

/// Reads the snapshot and the log on a worker thread.
async fn recover(
    config: &Config,
    data_dir: DataDir,
    lease_grant_us: u64,
) -> anyhow::Result<persist::Opened> {
    let wal_options =
        WalOptions { segment_bytes: config.wal_segment_bytes, ..WalOptions::new(config.node) };
    let recover = if config.repair { persist::repair } else { persist::recover };
    let open = move || {
        let mut opened = recover(data_dir, wal_options)?;
        opened.data_dir.record_pledge(lease_grant_us)?;
        Ok(opened)
    };
    tokio::task::spawn_blocking(open)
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
    } else if config.peers.is_empty() {
        "there is no other node to recover from: restore the data directory from a backup"
    } else {
        "nothing was served or changed; if a majority of the other nodes is healthy, start this \
         node once with --repair: it quarantines the damaged files, resynchronises from the \
         leader, and votes again once it has caught up"
    };
    anyhow::anyhow!("{error}; {advice}")
}

/// Refuses flags that name other nodes than the data directory's cluster has.
fn check_members(
    config: &Config,
    recovered: &Recovered,
    flags: &Configuration,
) -> anyhow::Result<()> {
    let Some(known) = persist::last_configuration(recovered) else { return Ok(()) };
    let names = |configuration: &Configuration| {
        let members = configuration.members();
        members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    };
    if known.members() != flags.members() {
        bail!(
            "{}: this data directory belongs to a cluster of {}, but the flags name {}; check \
             --grpc-peers and --data-dir",
            config.data_dir.display(),
            names(known),
            names(flags),
        );
    }
    Ok(())
}

fn endpoints(config: &Config) -> anyhow::Result<BTreeMap<NodeId, Endpoint>> {
    let endpoint = |(id, address): (&NodeId, &String)| {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .with_context(|| format!("--grpc-peers: {id}={address} is not an address"))?;
        Ok((*id, endpoint))
    };
    config.peers.iter().map(endpoint).collect()
}

fn options(config: &Config) -> Options {
    let tick_ms = u32::try_from(TICK.as_millis()).expect("the tick length fits in u32");
    let least = config.election_timeout_ms / tick_ms;
    Options {
        tick_us: u64::from(tick_ms) * 1_000,
        lease_reads: config.read_mode == ReadMode::Lease,
        asks_quorum_first: true,
        election_ticks: least..least * 2,
        heartbeat_ticks: (least / 8).max(1),
        // More than there ever is since a snapshot: a follower for which one is written, sent and
        // built up finds the log after it still there, however long all that takes.
        catch_up_bytes: config.snapshot_log_bytes.max(config.limits.log_bytes()).saturating_mul(5)
            / 2,
        memory_bytes: config.limits.cached_log_bytes(),
        ..Options::default()
    }
}

/// Returns a random number that differs between calls, nodes and runs.
fn seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(SystemTime::now())
}
