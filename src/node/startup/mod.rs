//! Start-up: loads the data directory, joins a cluster if asked to, and assembles the event loop.

pub(super) mod auto_join;
pub(super) mod directory;
mod join;
pub(super) mod rejoin;
pub(super) mod restoration;
mod seeds;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, bail};
use raftkv_frontends::Cluster;
use raftkv_ops::config::{Config, ReadMode};
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::members::{Addresses, Incarnation};
use raftkv_storage::types::Configuration;
use tokio::sync::{mpsc, watch};
use tonic::service::Routes;

use super::archive::Archiver;
use super::disk::Disk;
use super::driver::{
    ClusterView, Driver, Durability, Forwarding, Members, Monitor, NamedPeers, Peers, Sources, TICK,
};
use super::markers::{diverged, incarnation, removed};
use super::peers::address_book::AddressBook;
use super::peers::reports::ReportEvent;
use super::peers::{advertise, contacts};
use super::request::Request;
use super::shared::Shared;
use super::snapshots::Snapshots;
use crate::persist::{self, Writer};
use crate::raft::{Options, Replayed};
use crate::replica::{Replica, Settings, SplitGuard};
use crate::router::Router;
use crate::transport::{Timeouts, Transport};
pub(super) use join::Joiner;
use join::Log;
use seeds::Start;

/// Messages from peers that wait for the loop; when it is full, the peers' streams wait.
const INBOUND_MAX: usize = 4096;

/// The event loop's links to the servers, which are already running.
pub(super) struct Links {
    pub(super) cluster: watch::Sender<Arc<Cluster>>,
    pub(super) shared: Arc<Shared>,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) reports: mpsc::Receiver<ReportEvent>,
}

/// A node that is ready to serve.
pub(super) struct Loaded {
    pub(super) driver: Driver,
    pub(super) sources: Sources,
    pub(super) services: Routes,
    pub(super) joiner: Option<Joiner>,
}

/// Recovers the node from its data directory. With `--join`, an empty node waits to be accepted.
pub(super) async fn load(
    config: &Config,
    data_dir: DataDir,
    mut links: Links,
) -> anyhow::Result<Loaded> {
    let shared = Arc::clone(&links.shared);
    if removed::is_set(&config.data_dir, data_dir.cluster()) {
        let tls = shared.tls.as_deref();
        let waiting = rejoin::wait_and_discard(config, data_dir, tls, &mut links.reports);
        bail!(shared.host.supervisor.joining(waiting).await?);
    }
    let (mut opened, replayed) =
        directory::recover(config, data_dir, options(config).lease_grant_us()).await?;
    let last = persist::last_configuration(&opened.recovered).filter(|last| last.cluster.is_some());
    let log = Log::with_members(last.map(|last| last.members().len()));
    let mut cluster = opened.data_dir.cluster().or(last.and_then(|last| last.cluster));
    let mut joiner = Joiner::new(config, shared.tls.clone())?;
    match (&mut joiner, cluster) {
        (Some(joiner), Some(cluster)) => drop(joiner.check(config, cluster, log).await?),
        (Some(seeking), None) => {
            let (has_lost_log, polls) = (opened.recovered.is_recovering, &mut links.reports);
            let start =
                seeds::join_or_found(config, seeking, has_lost_log, &shared.founding, polls);
            match shared.host.supervisor.joining(start).await? {
                Start::Join(joined) => {
                    directory::enter_cluster(&mut opened.data_dir, joined)?;
                    (cluster, opened.recovered.is_recovering) = (Some(joined), true);
                }
                Start::Found => joiner = None,
            }
        }
        (None, None) if opened.recovered.is_recovering && config.peers.is_empty() => {
            bail!("this node has no log and knows no other member: start it with --join");
        }
        (None, _) => {}
    }
    let incarnation = match cluster.is_some() || opened.recovered.is_recovering {
        true => incarnation::load(&config.data_dir, cluster),
        false => Ok(0),
    };
    let own = Own {
        addresses: joiner.as_ref().map_or_else(|| advertise::own(config), Joiner::addresses),
        incarnation: incarnation.context("cannot read the INCARNATION file")?,
        bootstrap: bootstrap(config, joiner.is_some()),
        guard: restoration::guard(config, &opened, joiner.is_some()).await?,
    };
    let (driver, sources, services) = assemble(config, opened, replayed, own, links)?;
    Ok(Loaded { driver, sources, services, joiner })
}

/// This node's place in its cluster.
struct Own {
    addresses: Addresses,
    incarnation: Incarnation,
    bootstrap: Configuration,
    guard: SplitGuard,
}

fn assemble(
    config: &Config,
    opened: persist::Opened,
    replayed: Replayed,
    Own { addresses, incarnation, bootstrap, guard }: Own,
    Links { cluster, shared, requests, reports }: Links,
) -> anyhow::Result<(Driver, Sources, Routes)> {
    let snapshot_dir = opened.data_dir.snapshot_dir();
    let options = options(config);
    let (inbound_sender, inbound) = mpsc::channel(INBOUND_MAX);
    let (done_sender, done) = mpsc::unbounded_channel();
    let (taken_sender, taken) = mpsc::unbounded_channel();
    let (limits, last) = (config.limits, opened.snapshot.as_ref());
    let snapshots =
        Snapshots::new(snapshot_dir.clone(), config.snapshot_log_bytes, limits, last, taken_sender)
            .with_saves(shared.saves.clone());
    let newest = opened.snapshot.zip(replayed.snapshot().cloned());
    let diverged_at = diverged::open(&config.data_dir).context("cannot read the DIVERGED file")?;
    let mut replica =
        Replica::new(config.node, options, bootstrap, opened.recovered, opened.keyspace, seed())
            .with_stored_log(replayed)
            .with_limits(limits)
            .with_split_guard(guard)
            .with_incarnation(incarnation)
            .with_founding_guard(needs_all_founders(config))
            .with_settings(settings(config))
            .with_diverged_at(*diverged_at.borrow());
    check_members(config, &replica)?;
    let archiver = config.archive().cloned().map(|archive| {
        replica.enable_archive();
        Archiver::new(archive, opened.wal.reader(), Arc::clone(&shared.metrics))
    });
    // The id in the log may be uncommitted. That of the directory is final.
    let identity = opened.data_dir.cluster();
    cluster.send_modify(|cluster| Arc::make_mut(cluster).cluster = identity);
    let transport = Transport::with_timeouts(
        config.node,
        identity,
        BTreeMap::new(),
        snapshot_dir,
        limits.message_bytes(),
        inbound_sender,
        Timeouts::from_election_ms(config.election_timeout_ms),
    );
    configure_transport(&transport, &replica, &shared);
    if let Some((path, meta)) = newest {
        transport.set_snapshot(path, meta);
    }
    let log_reader = opened.wal.reader();
    let writer = Writer::new(opened.data_dir, opened.wal);
    let mut disk = Disk::start(writer, limits.waiting_bytes(), done_sender, shared.metrics.clone())
        .context("cannot start the disk thread")?;
    disk.set_snapshot(replica.raft().snapshot().index);
    if let Some(cluster) = identity {
        disk.set_cluster(cluster);
    }
    let (streams, forwarded) = transport.forwarding();
    let services = Routes::new(transport.service()).add_service(streams.service());
    let router = Router::new(seed(), &replica, limits);
    let forwarding = Forwarding::new(router, streams, shared.routing, limits);
    let cluster = ClusterView::new(cluster, transport.clone());
    let book = AddressBook::new(advertise::from_flags(config));
    let members = Members::new(config.node, addresses, book);
    let named = NamedPeers::new(config.peers.clone(), replica.split_guard());
    let peers = Peers::new(transport, cluster, members, named, Arc::clone(&shared));
    let durability = Durability::new(disk, snapshots, archiver, Arc::clone(&shared));
    let monitor = Monitor::new(diverged_at, replica.raft());
    let driver = Driver::new(replica, durability, log_reader, peers, forwarding, monitor, shared);
    let sources = Sources { requests, inbound, forwarded, reports, done, taken };
    Ok((driver, sources, services))
}

fn configure_transport(transport: &Transport, replica: &Replica, shared: &Shared) {
    transport.set_network(Arc::clone(&shared.host.network));
    if let Some(tls) = &shared.tls {
        tls.members.add(replica.raft().configuration().members());
        tls.members.set_roster(Arc::clone(replica.roster()));
        transport.set_tls(Arc::clone(tls));
    }
}

fn settings(config: &Config) -> Settings {
    let (priority, maxmemory) = (config.priority, config.limits.maxmemory());
    let replace_after_ms = config.membership().replace_after_ms;
    Settings { priority, maxmemory, replace_after_ms, ..Settings::default() }
}

fn needs_all_founders(config: &Config) -> bool {
    config.membership().auto_join || !config.membership().join.is_empty()
}

/// Returns the members to assume while the log is empty.
fn bootstrap(config: &Config, is_joining: bool) -> Configuration {
    let founders = config.members.iter().filter(|_| !is_joining);
    Configuration::bootstrap(founders.map(|member| member.id).chain([config.node]))
}

/// Refuses a founder's flags if they name other nodes than a cluster that has never changed. With
/// `--auto-join` they may name more: those nodes are about to join, and found nothing without it.
fn check_members(config: &Config, replica: &Replica) -> anyhow::Result<()> {
    let (known, flags) = (replica.raft().configuration(), &bootstrap(config, false));
    let is_founder = config.membership().join.is_empty() && known.is_voter(config.node);
    let names = |configuration: &Configuration| {
        let members = configuration.members();
        members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    };
    let agree = match config.membership().auto_join {
        true => known.members().is_subset(&flags.members()),
        false => known.members() == flags.members(),
    };
    if is_founder && !replica.roster().is_reconfigured && !agree {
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

/// Refuses a peer address that gRPC cannot use.
pub(super) fn check_peers(config: &Config) -> anyhow::Result<()> {
    match config.peers.iter().find(|(_, address)| contacts::endpoint(address).is_none()) {
        Some((id, address)) => bail!("--grpc-peers: {id}={address} is not an address"),
        None => Ok(()),
    }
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
        // A follower that is further behind is served from the disk.
        catch_up_bytes: config.limits.cached_log_bytes(),
        memory_bytes: config.limits.cached_log_bytes(),
        ..Options::default()
    }
}

/// Returns a random number that differs between calls, nodes and runs.
fn seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(SystemTime::now())
}
