//! The life cycle of a node: start-up, serving and shutdown, on the runtime of the Raft thread.

pub(crate) mod embedded;
mod keyring;
mod sampler;
mod scheduling;
pub(crate) mod startup;
mod tls_transition;
mod users;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use raftkv_archive::Replayed;
use raftkv_config::{Config, checks};
use raftkv_frontends::backend::Store;
use raftkv_frontends::{Cluster, Role};
use raftkv_replica::timeline::Move;
use raftkv_replica::timeline::startup::REMOVED_ADVICE;
use raftkv_support::task;
use raftkv_support::task::BoxFuture;
use raftkv_support::vital::vital;
use raftkv_tls::node::NodeTls;
use raftkv_tls::reload;
use raftkv_transport::Timeouts;
use raftkv_transport::connection::connector::{Connector, Traffic};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::service::Routes;
use tracing::{info, warn};

use startup::{Joiner, Links, Loaded, Survey, directory, empty, promotion, restoration};

use crate::disk::markers;
use crate::driver::{Driver, Sources};
use crate::handle::Handle;
use crate::peers::{advertise, recency, reports, subscriptions};
use crate::process::host::Host;
use crate::requests::control::Control;
use crate::servers::{Servers, listen, login};
use crate::shared::{NodeShared, StopRequest};
use crate::{shards, spanning};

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

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    pub(crate) grpc: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) resp: SocketAddr,
}

/// Runs a node until `stop` resolves, a client shuts it down, it is removed from its cluster, or a
/// fatal error occurs. A restored node that moves into its peers' cluster also ends with an error,
/// and must be run again.
///
/// The node treats the process as its own: it raises the limit on open files, notifies the service
/// manager, never frees its keyspace, and exits if a critical task panics. To run a node inside
/// another program, use [`Node`](crate::Node).
pub async fn run(
    config: Config,
    stop: impl Future<Output = Stop> + Send + 'static,
) -> anyhow::Result<()> {
    run_on(Host::dedicated(false), config, Box::pin(stop)).await
}

/// As [`run`], on the given host. The box keeps the event loop from being compiled in the caller's
/// crate, which may be unoptimised.
pub fn run_on(
    host: Arc<Host>,
    config: Config,
    stop: BoxFuture<'static, Stop>,
) -> std::pin::Pin<Box<dyn Future<Output = anyhow::Result<()>>>> {
    Box::pin(async { Box::pin(serve(host, config, stop, Box::new(|_, _| {}))).await.map(drop) })
}

/// Runs a node, and calls `on_serving` once it accepts requests. Returns the request that has
/// stopped it, or `None` if `stop` has.
pub(crate) async fn serve(
    host: Arc<Host>,
    mut config: Config,
    mut stop: BoxFuture<'static, Stop>,
    on_serving: Box<dyn FnOnce(Handle, Bound) + '_>,
) -> anyhow::Result<Option<StopRequest>> {
    // A caller may have lowered the segment size of a checked configuration.
    config.limits = config.limits.within_segment(config.wal_segment_bytes);
    checks::check_values(&config)?;
    let old_peers = startup::OldPeers::load(&mut config);
    let (tls, _reloading) = start_tls(&mut config, &host)?.unzip();
    let keyring = keyring::open(&config, &host.network)?;
    let (report_events, mut reports) = mpsc::channel(reports::EVENTS_MAX);
    let opening = async {
        let (network, events) = (Arc::clone(&host.network), report_events.clone());
        let opened = directory::open(&config, tls.as_ref(), network, events, &mut reports).await?;
        anyhow::Ok((opened, listen::for_clients(&config).await?))
    };
    let ((data_dir, mut survey, mut grpc), listeners) = tokio::select! {
        opened = opening => opened?,
        _ = &mut stop => return Ok(None),
    };
    survey.old_peers = old_peers;
    let (http, resp) = (listeners.http.local_addr()?, listeners.resp.local_addr()?);
    config.set_bound_ports(grpc.address.port(), http.port(), resp.port());

    let (cluster, known) = watch::channel(Arc::new(loading(&config)));
    let shared = Arc::new(NodeShared::new(&config, tls, host)?);
    let _io_threads = StopIoThreads(Arc::clone(&shared));
    let _sampling = sampler::start(&shared);
    let (handle, controls) = Handle::new(known, Arc::clone(&shared));
    tls_transition::follow(&config, shared.tls.as_ref(), &handle)?;
    let contacts = shared.contacts.subscribe();
    let _schedule = shared.backup_schedule.start(&config, handle.clone().into(), contacts)?;
    // Clients that connect while the log is replayed get an error, rather than a long wait.
    let servers = Servers::start(listeners, &handle, &config, &shared)?;
    shared.host.supervisor.loading();
    let links = Links { cluster, shared: Arc::clone(&shared), controls, reports };
    let Loaded { mut driver, sources, services, joiner } = tokio::select! {
        loaded = startup::load(&config, data_dir, &mut survey, links) => loaded?,
        _ = &mut stop => return Ok(stop_early(None, &shared).await),
        request = shared.stop_requested() => return Ok(stop_early(Some(request), &shared).await),
    };
    driver.publish_peers();
    handle.take_over_pause().await;
    driver.set_loaded();
    users::start(&config, &handle);
    keyring::follow(&config, keyring, &handle);
    let uploader = driver.archiver().map(|archiver| archiver.start(handle.clone()));
    let services = start_peer_tasks(&config, &handle, &shared, report_events.clone(), services);
    let services = services.add_service(shards::start(&config, &handle, &shared, report_events)?);
    announce(&config, &handle, &shared.host);
    on_serving(handle.clone(), Bound { grpc: grpc.address, http, resp });

    let (ending, owns_process) = (config.clone(), shared.host.owns_process);
    let serving = async move {
        let stopping = async {
            let result = wait_and_drain(stop, joiner, survey, &config, &handle, &shared).await;
            servers.stop().await;
            if let Some(uploader) = uploader {
                uploader.finish().await;
            }
            result
        };
        tokio::select! {
            error = grpc.serve(services, &handle, &shared) => Err(error),
            result = stopping => result,
        }
    };
    let (request, replayed) = Box::pin(drive(driver, sources, owns_process, serving)).await?;
    finish(request, ending, replayed).await
}

/// Ends a node that is still loading, or that waits to join a cluster.
async fn stop_early(request: Option<StopRequest>, shared: &NodeShared) -> Option<StopRequest> {
    shared.host.supervisor.stopping().await;
    info!("stopped");
    request
}

/// Loads the certificates. They are reloaded until the second value is dropped.
fn start_tls(
    config: &mut Config,
    host: &Host,
) -> anyhow::Result<Option<(Arc<NodeTls>, impl Sized + use<>)>> {
    let Some(files) = config.security.tls.as_ref() else { return Ok(None) };
    let (tls, reloading) = reload::start(config.node, files, host.owns_process)?;
    tls_transition::begin(config, &tls);
    advertise::use_certified_host(config, &tls.current().certificate);
    login::configure(config, &tls);
    Ok(Some((tls, reloading)))
}

/// `raftkv dev` recognises this log line by its three ports.
fn announce(config: &Config, handle: &Handle, host: &Host) {
    info!(
        node = %config.node, grpc = config.grpc_port, http = config.http_port,
        resp = config.resp_port, sentinel = config.clients.sentinel_port,
        version = env!("CARGO_PKG_VERSION"), commit = raftkv_support::commit::get(), "serving"
    );
    host.supervisor.serving(handle.cluster());
}

/// Carries out a stop request that concerns the closed data directory.
async fn finish(
    request: Option<StopRequest>,
    config: Config,
    replayed: Option<Box<Replayed>>,
) -> anyhow::Result<Option<StopRequest>> {
    let (waits_if_removed, dir) = (config.membership.auto_join, config.data_dir.clone());
    match request {
        Some(StopRequest::Move(Move::Adopt(origin))) => {
            bail!(restoration::adopt(dir, origin).await?)
        }
        Some(StopRequest::StartEmpty(_)) => bail!(restoration::start_empty(dir).await?),
        Some(StopRequest::Promote) => bail!(promotion::request(&dir, promotion::Stage::Recover)?),
        Some(StopRequest::Move(Move::Return)) => bail!(promotion::request_return(&dir, None)?),
        Some(StopRequest::GiveUp(ids)) => bail!(promotion::request_return(&dir, Some(ids))?),
        Some(StopRequest::Move(Move::Join { .. })) => bail!(restoration::Restart),
        _ if let Some(state) = replayed => {
            bail!(restoration::restore(dir, &config, *state).await?)
        }
        Some(StopRequest::Removed { .. }) if waits_if_removed => bail!(restoration::Restart),
        _ => {}
    }
    info!("stopped");
    Ok(request)
}

/// Stops a node's I/O threads when dropped.
struct StopIoThreads(Arc<NodeShared>);

impl Drop for StopIoThreads {
    fn drop(&mut self) {
        self.0.io_threads.stop();
    }
}

/// Runs the event loop until `serving` ends or a fatal error occurs, and closes the log.
async fn drive<T: Send + 'static>(
    driver: Driver,
    sources: Sources,
    owns_process: bool,
    serving: impl Future<Output = anyhow::Result<T>> + Send + 'static,
) -> anyhow::Result<T> {
    let (stop_driver, driver_stop) = oneshot::channel();
    // A separate task watches for signals, so that the event loop does not poll them on every
    // request.
    let serving = tokio::spawn(async move {
        let ended = serving.await;
        let _ = stop_driver.send(());
        ended
    });
    // The driver is boxed, because each poll of a task copies as many bytes as its output has.
    let mut driver = Box::new(driver);
    let running = vital("event-loop", async move {
        (tokio::task::unconstrained(driver.run(sources, driver_stop)).await, driver)
    });
    let (result, mut driver) = scheduling::run_promptly(running).await?;
    let mut ended = match result {
        Ok(()) => serving.await.unwrap_or_else(|error| Err(error.into())),
        Err(fatal) => Err(fatal.into()),
    };
    if ended.is_ok() {
        let is_durable;
        let closing = task::spawn_blocking(move || (driver.close_disk(), driver));
        (is_durable, driver) = closing.await.context("cannot close the log")?;
        if !is_durable {
            ended = Err(anyhow!("the last writes could not be made durable"));
        }
    }
    // Freeing the keys on this thread would keep the connections open, and the next leader waiting
    // on a node that no longer responds.
    let replica = driver.into_replica();
    if owns_process {
        std::mem::forget(replica);
    } else {
        task::spawn_blocking(move || drop(replica));
    }
    ended
}

/// Starts the exchanges with peers outside of Raft, and adds their services.
fn start_peer_tasks(
    config: &Config,
    handle: &Handle,
    shared: &Arc<NodeShared>,
    report_events: mpsc::Sender<reports::ReportEvent>,
    services: Routes,
) -> Routes {
    let contacts = shared.contacts.subscribe();
    let election_timeout = Duration::from_millis(config.election_timeout_ms.into());
    for peers in [contacts.clone(), shared.awaited.subscribe()] {
        let (tls, network) = (shared.tls.clone(), Arc::clone(&shared.host.network));
        let (is_steady, events) = (shared.is_steady.subscribe(), report_events.clone());
        reports::start_polling(peers, is_steady, election_timeout, tls, network, events);
    }
    let (tls, network) = (shared.tls.clone(), Arc::clone(&shared.host.network));
    task::spawn(reports::fence(contacts.clone(), tls, network, report_events.clone()));
    if contacts.borrow().caller.as_ref().is_some_and(|own| own.addresses.grpc.is_empty()) {
        let discovery =
            advertise::discover(config.host.clone(), config.grpc_port, contacts.clone());
        let handle = handle.clone();
        task::spawn(async move {
            tokio::select! {
                Some(address) = discovery => handle.notify(Control::Advertise(address)).await,
                () = handle.closed() => {}
            }
        });
    }
    let (store, state) = (handle.clone(), Arc::clone(shared));
    task::spawn(vital("reshard", async move {
        tokio::select! {
            () = spanning::switch::run(&store, &state) => {}
            () = store.closed() => {}
        }
    }));
    let traffic = Traffic::Streams(Timeouts::from_election_ms(config.election_timeout_ms));
    let (tls, network) = (shared.tls.clone(), Arc::clone(&shared.host.network));
    let connector =
        move |peer, at| Connector::new(peer, at, tls.clone(), Arc::clone(&network), traffic);
    let services = services.add_service(spanning::start(handle.shard_links(), traffic));
    let reads = shared.cache_reads.subscribe();
    let recency =
        recency::start(config.node, reads, contacts.clone(), connector.clone(), report_events);
    let (port, sentinels) = (config.clients.sentinel_port, shared.sentinels.clone());
    let subscriptions =
        subscriptions::start(&handle.clone().into(), contacts, connector, port, sentinels);
    services.add_service(subscriptions).add_service(recency).add_service(handle.admin_service())
}

/// Waits for a reason to stop, then moves leadership and clients away from this node. Returns the
/// stop request (`None` if `stop` fired), and any state restored from the archive to restart with.
async fn wait_and_drain(
    stop: impl Future<Output = Stop>,
    joiner: Option<Joiner>,
    survey: Survey,
    config: &Config,
    handle: &Handle,
    shared: &NodeShared,
) -> anyhow::Result<(Option<StopRequest>, Option<Box<Replayed>>)> {
    let is_reconfigured = shared.contacts.borrow().caller.iter().any(|own| own.is_reconfigured);
    let starting = async {
        let Some(joiner) = joiner else {
            return Box::pin(empty::run(survey, config, handle, shared)).await.transpose();
        };
        drop(survey);
        joiner.supervise(config, handle, is_reconfigured).await.err().map(Err)
    };
    let (request, scope) = tokio::select! {
        scope = stop => (None, scope),
        request = shared.stop_requested() => (Some(request), Stop::Alone),
        Some(replayed) = starting => return Ok((None, Some(Box::new(replayed?)))),
    };
    if let Some(StopRequest::Move(Move::Adopt(origin))) = request {
        let (cluster, peer) = (origin.cluster, origin.voter);
        info!(%cluster, %peer, "a peer has restored the same data; restarting in its cluster");
        return Ok((request, None));
    }
    if let Some(StopRequest::StartEmpty(dropped)) = request {
        restoration::announce_empty_start(dropped);
        return Ok((request, None));
    }
    if let Some(StopRequest::Move(Move::Join { cluster, via, can_return })) = request {
        let old = handle.cluster().borrow().clone();
        let peers = [via].into_iter().chain(old.members.iter().map(|member| member.id));
        let peers =
            BTreeSet::from_iter(peers.chain(shared.tls.iter().flat_map(|tls| tls.members.ids())));
        promotion::request_join(&config.data_dir, old.cluster, cluster, peers, can_return)?;
    }
    if let Some(StopRequest::Move(Move::Return)) = request {
        warn!("the promotion has not got a majority of its site in time, or another site serves");
    }
    if let Some(StopRequest::Promote | StopRequest::Move(_) | StopRequest::GiveUp(_)) = request {
        warn!("restarting in another timeline of this deployment");
        return Ok((request, None));
    }
    let is_removed = matches!(request, Some(StopRequest::Removed { .. }));
    if is_removed && config.membership.auto_join {
        info!("restarting, to wait until this node is added again");
    } else {
        info!("stopping");
        shared.host.supervisor.stopping().await;
    }
    match request {
        Some(StopRequest::Removed { drains }) => {
            markers::set_removed(&config.data_dir, handle.cluster().borrow().cluster);
            warn!(removed = true, "this node was removed from the cluster; {REMOVED_ADVICE}");
            if drains {
                tokio::time::sleep(DRAIN_PERIOD).await;
            }
        }
        _ if scope == Stop::Alone && handle.transfer_leadership().await => {
            tokio::time::sleep(DRAIN_PERIOD).await;
            // It may have been elected again.
            handle.transfer_leadership().await;
        }
        _ => {}
    }
    Ok((request, None))
}

/// Returns the frontends' view of the cluster while the log is replayed.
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
