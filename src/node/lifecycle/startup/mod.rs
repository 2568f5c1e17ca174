//! The I/O of the start-up decision: loads the data directory, and assembles the event loop.

mod archive;
pub(crate) mod directory;
pub(crate) mod empty;
pub(crate) mod force;
mod join;
mod old_peers;
pub(crate) mod promotion;
pub(crate) mod restoration;
mod survey;
pub(crate) mod voter_list;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use anyhow::{Context, bail};
use raftkv_config::{Config, ReadMode};
use raftkv_frontends::Cluster;
use raftkv_raft::{Options, Replayed};
use raftkv_replica::event_loop::TICK;
use raftkv_replica::persist::{self, Writer};
use raftkv_replica::router::Router;
use raftkv_replica::timeline::Start;
use raftkv_replica::timeline::shards::Data;
use raftkv_replica::timeline::startup::{Decision, Via};
use raftkv_replica::{Replica, Settings};
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::members::{Addresses, Incarnation};
use raftkv_storage::types::Configuration;
use raftkv_support::task;
use raftkv_transport::{Timeouts, Transport};
use tokio::sync::{mpsc, watch};
use tonic::service::Routes;
use tracing::{info, warn};

use crate::backup::archive::Archiver;
use crate::disk::Disk;
use crate::disk::markers::{self, MarkerState};
use crate::disk::snapshots::Snapshots;
use crate::driver::{
    ClusterView, Driver, Durability, Members, NamedPeers, Peers, RequestPipeline, Sources,
};
use crate::peers::address_book::AddressBook;
use crate::peers::advertise;
use crate::peers::reports::ReportEvent;
use crate::process::cpu_probe::CpuProbe;
use crate::requests::control::Control;
use crate::shared::NodeShared;
pub(crate) use join::Joiner;
use join::Log;
pub(crate) use old_peers::OldPeers;
pub(crate) use survey::Survey;

/// Messages from peers that wait for the loop; when it is full, the peers' streams wait.
const INBOUND_MAX: usize = 4096;

/// The event loop's links to the servers, which are already running.
pub(crate) struct Links {
    pub(crate) cluster: watch::Sender<Arc<Cluster>>,
    pub(crate) shared: Arc<NodeShared>,
    pub(crate) controls: mpsc::Receiver<Control>,
    pub(crate) reports: mpsc::Receiver<ReportEvent>,
}

/// A node that is ready to serve.
pub(crate) struct Loaded {
    pub(crate) driver: Driver,
    pub(crate) sources: Sources,
    pub(crate) services: Routes,
    pub(crate) joiner: Option<Joiner>,
}

/// Recovers the node from its data directory. With `--join`, an empty node waits to be accepted.
pub(crate) async fn load(
    config: &Config,
    data_dir: DataDir,
    survey: &mut Survey,
    mut links: Links,
) -> anyhow::Result<Loaded> {
    let shared = Arc::clone(&links.shared);
    let (gate, polls, supervisor) = (&shared.founding, &mut links.reports, &shared.host.supervisor);
    let (data_dir, request) = change_directory(config, data_dir, survey, &shared, polls).await?;
    task::spawn(force::watch(config.data_dir.clone(), Arc::downgrade(&shared)));
    if let Some(archive) = config.archive.as_ref().filter(|_| data_dir.cluster().is_none()) {
        survey.check_archive(archive);
    }
    // The flags that replace a lost shard ask for an empty start.
    let replaces =
        config.shards.as_ref().is_some_and(|it| it.replaces || it.replaced_group.is_some());
    if let Some(backups) =
        config.backups.as_ref().filter(|_| data_dir.cluster().is_none() && !replaces)
    {
        survey.check_backups(backups).await;
    }
    let (mut opened, replayed) =
        directory::recover(config, data_dir, options(config).lease_grant_us()).await?;
    survey.is_copy = directory::check_for_copy(config, &mut opened)?;
    let last = persist::last_configuration(&opened.recovered).filter(|last| last.cluster.is_some());
    let log = Log::with_members(last.map(|last| last.members().len()));
    let mut cluster = opened.data_dir.cluster().or(last.and_then(|last| last.cluster));
    survey.facts.directory.cluster = cluster;
    survey.facts.directory.has_lost_log = opened.recovered.is_recovering;
    let mut joiner = Joiner::new(config, shared.tls.clone())?;
    let is_promoted = survey.has_rejoined || opened.keyspace.cluster().roster.predecessor.is_some();
    let may_name_others = is_promoted || survey.old_peers.electorate.overrides_flags();
    joiner.iter_mut().for_each(|joiner| joiner.may_name_old_site = may_name_others);
    let seeds = joiner.as_ref().map(|it| it.endpoints().to_vec()).unwrap_or_default();
    let deciding = async {
        survey.listen_before_joining(config, gate, polls).await;
        tokio::select! {
            biased;
            decision = survey.wait(config, &seeds, gate, polls) => decision,
            Some(joined) = async { Some(joiner.as_mut()?.join().await) } => {
                Ok(Decision::Join(Via::Caller(joined?)))
            }
        }
    };
    match (supervisor.joining(deciding).await?, joiner.as_mut().zip(cluster)) {
        (Decision::Join(Via::Caller(joined)), _) => {
            let has_called = survey.facts.heard.has_caller(joined);
            joiner.iter_mut().for_each(|joiner| joiner.may_name_old_site |= has_called);
            if seeds.is_empty() {
                let text = "the data directory is empty, but this node is a member; rejoining";
                warn!(cluster = %joined, "{text}");
            }
            gate.offer.send_replace(None);
            directory::enter_cluster(&mut opened.data_dir, joined)?;
            (cluster, opened.recovered.is_recovering) = (Some(joined), true);
        }
        (_, Some((joiner, cluster))) => drop(joiner.check(config, cluster, log).await?),
        _ if !seeds.is_empty() => {
            joiner = None;
            info!("all nodes in --join are empty; founding a cluster");
        }
        _ => {}
    }
    gate.hold.send_replace(survey.hold(gate).map(str::to_owned));
    let has_joined = cluster.is_some() || opened.recovered.is_recovering;
    let own = Own {
        addresses: joiner.as_ref().map_or_else(|| advertise::own(config), Joiner::addresses),
        incarnation: if has_joined { markers::incarnation(&config.data_dir, cluster)? } else { 0 },
        start: survey.start(opened.data_dir.cluster(), joiner.is_some(), request),
        marks: restoration::load_markers(config, &opened).await?,
    };
    let (driver, sources, services) = assemble(config, opened, replayed, own, survey, links)?;
    Ok(Loaded { driver, sources, services, joiner })
}

/// Makes any change to the directory that is due; some end with `Restart`. Returns the directory,
/// and the last argument of [`Survey::start`].
async fn change_directory(
    config: &Config,
    mut data_dir: DataDir,
    survey: &mut Survey,
    shared: &NodeShared,
    polls: &mut survey::Polls,
) -> anyhow::Result<(DataDir, Option<u64>)> {
    let path = config.data_dir.clone();
    if let Some(change) = survey.data_move.take() {
        let path = path.clone();
        data_dir =
            task::spawn_blocking(move || promotion::move_data(&path, data_dir, change)).await??;
        directory::describe(config, &data_dir, survey)?;
    }
    if survey.facts.directory.removed.is_some() {
        let waiting = survey.wait(config, &[], &shared.founding, polls);
        let decision = shared.host.supervisor.joining(waiting).await?;
        let Decision::Join(Via::Caller(cluster)) = decision else { unreachable!("rows 1 to 3") };
        directory::start_over(config, data_dir, cluster).await?;
        bail!(restoration::Restart);
    }
    let began = Instant::now();
    let stage = promotion::take_request(&path)?;
    if stage == Some(promotion::Stage::Recover) {
        drop(data_dir);
        bail!(promotion::promote(path).await);
    }
    Ok((data_dir, stage.map(|_| began.elapsed().as_millis() as u64)))
}

/// This node's place in its cluster.
struct Own {
    addresses: Addresses,
    incarnation: Incarnation,
    start: Start,
    marks: MarkerState,
}

fn assemble(
    config: &Config,
    opened: persist::Opened,
    replayed: Replayed,
    Own { addresses, incarnation, start, marks }: Own,
    survey: &mut Survey,
    Links { cluster, shared, controls, reports }: Links,
) -> anyhow::Result<(Driver, Sources, Routes)> {
    let OldPeers { electorate, fallbacks } = std::mem::take(&mut survey.old_peers);
    let (snapshot_dir, options) = (opened.data_dir.snapshot_dir(), options(config));
    let (inbound_sender, inbound) = mpsc::channel(INBOUND_MAX);
    let (done_sender, done) = mpsc::unbounded_channel();
    let (taken_sender, taken) = mpsc::unbounded_channel();
    let (limits, last) = (config.limits, opened.snapshot.as_ref());
    let (dir, saves) = (snapshot_dir.clone(), shared.saves.clone());
    let snapshots =
        Snapshots::new(dir, config.snapshot_log_bytes, limits, last, taken_sender, saves);
    let newest = opened.snapshot.zip(replayed.snapshot().cloned());
    let bootstrap = bootstrap(config, start.has_join_flag || survey.has_rejoined);
    let mut replica =
        Replica::new(config.node, options, bootstrap, opened.recovered, opened.keyspace, seed())
            .with_stored_log(replayed)
            .with_limits(limits)
            .with_timeline(start, marks.guard)
            .with_electorate(electorate)
            .with_incarnation(incarnation)
            .with_founding_guard()
            .with_copied_log(survey.is_copy)
            .with_founder_wait(survey.facts.named_founders())
            .with_settings(settings(config, &shared))
            .with_flags(config.clients.cache.clone())
            .with_diverged_at(marks.diverged_at);
    replica.note_version_floor(marks.version_floor, None);
    check_members(config, &replica, &shared, survey)?;
    shared.founding.publish(&replica);
    let archiver = config.archive.clone().map(|archive| {
        replica.enable_archive();
        Archiver::new(archive, opened.wal.reader(), Arc::clone(&shared.metrics))
    });
    // The id in the log may be uncommitted. That of the directory is final.
    let identity = opened.data_dir.cluster();
    cluster.send_modify(|cluster| Arc::make_mut(cluster).cluster = identity);
    let transport = Transport::new(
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
    let pipeline = RequestPipeline::new(router, streams, Arc::clone(&shared));
    let cluster = ClusterView::new(cluster, transport.clone());
    let book = AddressBook::new(advertise::from_flags(config)).with_fallbacks(fallbacks.clone());
    let members = Members::new(config.node, addresses, book);
    let named =
        NamedPeers::new(config.peers.clone(), fallbacks, marks.follow(config.data_dir.clone()));
    let peers = Peers::new(transport, cluster, members, named, Arc::clone(&shared));
    let durability = Durability::new(disk, snapshots, archiver, Arc::clone(&shared));
    let probe = CpuProbe::start().context("cannot start the CPU probe's thread")?;
    let driver = Driver::new(replica, durability, log_reader, peers, pipeline, probe, shared);
    let sources = Sources { controls, inbound, forwarded, reports, done, taken };
    Ok((driver, sources, services))
}

fn configure_transport(transport: &Transport, replica: &Replica, shared: &NodeShared) {
    transport.set_network(Arc::clone(&shared.host.network));
    if let Some(tls) = &shared.tls {
        tls.members.add(replica.raft().configuration().members());
        tls.members
            .add(replica.roster().predecessor.iter().flat_map(|it| it.members.keys().copied()));
        tls.members.set_roster(Arc::clone(replica.roster()));
        transport.set_tls(Arc::clone(tls));
    }
}

fn settings(config: &Config, shared: &NodeShared) -> Settings {
    Settings {
        priority: config.priority,
        maxmemory: config.limits.maxmemory(),
        node_memory: config.limits.flags().node_memory.unwrap_or(0),
        replace_after_ms: config.membership.replace_after_ms,
        voters_max: voters_max(config, shared).unwrap_or(0),
        site: config.membership.site,
        keeps_slow_leader: config.membership.keeps_slow_leader,
        ..Settings::default()
    }
}

/// Returns the members to assume while the log is empty.
fn bootstrap(config: &Config, is_joining: bool) -> Configuration {
    let founders = config.members.iter().filter(|_| !is_joining);
    Configuration::bootstrap(founders.map(|member| member.id).chain([config.node]))
}

/// `raftkv dev` gives its nodes the current list at each start.
fn voters_max(config: &Config, shared: &NodeShared) -> Option<u64> {
    voter_list::voters_max(config).filter(|_| !shared.host.is_dev)
}

fn check_members(
    config: &Config,
    replica: &Replica,
    shared: &NodeShared,
    survey: &mut Survey,
) -> anyhow::Result<()> {
    let (known, facts) = (replica.raft().configuration(), &mut survey.facts);
    let is_founder =
        known.is_voter(config.node) && !replica.roster().is_reconfigured && !survey.has_rejoined;
    facts.directory.founders = is_founder.then(|| known.members());
    facts.directory.data = Data::of(replica.keyspace());
    voter_list::check(voters_max(config, shared), known.voters.len())?;
    survey.decide(config).map(drop)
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
