//! State that the node handle, the event loop and the script thread share.

pub(crate) mod founding;
pub(crate) mod relay_queue;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use raftkv_config::Config;
use raftkv_frontends::access::{self, Access, Authority};
use raftkv_frontends::availability::Availability;
use raftkv_frontends::backend::Services;
use raftkv_frontends::disruptions::Disruptions;
use raftkv_frontends::metrics::Metrics;
use raftkv_frontends::profilers::Profilers;
use raftkv_frontends::proxies::Proxies;
use raftkv_frontends::resp::check_command_name;
use raftkv_frontends::resp::sentinel::PeerTable;
use raftkv_frontends::script_monitor::{DEFAULT_TIME_LIMIT_MS, ScriptMonitor};
use raftkv_frontends::shards::Shards;
use raftkv_frontends::sites::Sites;
use raftkv_frontends::subscriptions::Directory;
use raftkv_frontends::successor::Successor;
use raftkv_frontends::watchers::Watchers;
use raftkv_frontends::{Observer, Routing, SessionCalls};
use raftkv_replica::limits::Limits;
use raftkv_replica::timeline::Move;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::health::Alarm;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::memory::WorkingMemory;
use raftkv_storage::keyspace::slots::ShardRecord;
use raftkv_storage::reshard::Record;
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_tls::node::NodeTls;
use raftkv_transport::connection::connector::{Connector, Traffic};
use relay_queue::RelayQueue;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Endpoint;

use crate::backup;
use crate::disk::snapshots::Saves;
use crate::peers::contacts::Contacts;
use crate::peers::recency::RecentReads;
use crate::process::host::Host;
use crate::process::io_threads::IoThreads;
use crate::requests::queue::RequestQueue;

/// How long an admitted request may wait for its outcome. A leader without a quorum steps down much
/// sooner, so reaching this timeout points to a hung or full disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(crate) enum StopRequest {
    /// An operator has asked for it.
    Shutdown,
    /// The node was removed from the cluster. If it `drains`, it first redirects its clients.
    Removed { drains: bool },
    /// The node restarts in another cluster.
    Move(Move),
    /// The node restarts without its restored data, to copy that of a peer. It has the index at
    /// which that data ends, if the peer's may be older.
    StartEmpty(Option<raftkv_storage::types::Index>),
    /// The node restarts to promote its site.
    Promote,
    /// The node restarts in the first cluster, because its promotion to the second is given up.
    GiveUp([ClusterId; 2]),
}

pub(crate) struct NodeShared {
    pub(crate) host: Arc<Host>,
    pub(crate) routing: Routing,
    pub(crate) has_sentinel: bool,
    pub(crate) has_strict_slots: bool,
    pub(crate) shards: Option<Arc<Shards>>,
    /// The applied shard record.
    pub(crate) shard_record: watch::Sender<Option<ShardRecord>>,
    pub(crate) shard_alarms: watch::Sender<Vec<Alarm>>,
    /// The applied resharding record, as of its last change of phase.
    pub(crate) reshard: watch::Sender<Option<Arc<Record>>>,
    pub(crate) successor: Arc<Successor>,
    pub(crate) limits: Limits,
    pub(crate) working_memory: Arc<WorkingMemory>,
    pub(crate) queue: RequestQueue,
    pub(crate) io_threads: IoThreads,
    pub(crate) access: Arc<Access>,
    pub(crate) data_dir: PathBuf,
    pub(crate) tls: Option<Arc<NodeTls>>,
    pub(crate) subscriptions: Arc<Directory>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) script_monitor: Arc<ScriptMonitor>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) contacts: watch::Sender<Contacts>,
    /// The peers in the flags that a restored cluster lacks.
    pub(crate) awaited: watch::Sender<Contacts>,
    /// Whether the peers can be polled rarely. Each notification also causes a poll.
    pub(crate) is_steady: watch::Sender<bool>,
    pub(crate) cache_reads: watch::Sender<RecentReads>,
    pub(crate) relayed: watch::Sender<RelayQueue>,
    pub(crate) founding: founding::Gate,
    pub(crate) sentinels: PeerTable,
    pub(crate) sites: watch::Sender<Sites>,
    pub(crate) availability: watch::Sender<Availability>,
    pub(crate) disruptions: Arc<Disruptions>,
    pub(crate) proxies: Arc<Proxies>,
    profilers: Arc<Profilers>,
    pub(crate) saves: Saves,
    pub(crate) backup_streams: backup::Streams,
    pub(crate) backup_schedule: backup::Schedule,
    /// The RESP frontend registers these two when it starts.
    pub(crate) observer: OnceLock<Arc<dyn Observer>>,
    pub(crate) session_calls: Arc<OnceLock<Arc<dyn SessionCalls>>>,
    feature_level: AtomicU32,
    script_delay_ms: AtomicU64,
    stop: watch::Sender<Option<StopRequest>>,
}

impl NodeShared {
    pub(crate) fn new(
        config: &Config,
        tls: Option<Arc<NodeTls>>,
        host: Arc<Host>,
    ) -> anyhow::Result<Self> {
        let limits = config.limits;
        let script_monitor = ScriptMonitor::default();
        if let Some(ms) = limits.flags().script_time_ms {
            script_monitor.set_time_limit_ms(ms);
        }
        script_monitor.set_memory_limit_bytes(limits.script_memory_bytes());
        let access = Access::new(access_settings(config), Arc::default())?;
        let mut availability = Availability::default();
        availability.election_timeout = Duration::from_millis(config.election_timeout_ms.into());
        Ok(Self {
            host,
            working_memory: WorkingMemory::new(limits.working_memory_bytes(0)).into(),
            queue: RequestQueue::new(Instant::now()),
            io_threads: IoThreads::start(config.clients.io_threads, limits.worker_threads())
                .context("cannot start the I/O threads (--io-threads)")?,
            access: Arc::new(access),
            data_dir: config.data_dir.clone(),
            routing: config.clients.routing,
            has_sentinel: config.clients.sentinel_port.is_some(),
            has_strict_slots: config.clients.has_strict_slots,
            shards: config.shards.as_ref().map(|it| Shards::new(it.shard).into()),
            shard_record: watch::Sender::default(),
            shard_alarms: watch::Sender::default(),
            reshard: watch::Sender::default(),
            successor: Arc::default(),
            limits,
            tls,
            subscriptions: Arc::default(),
            watchers: Watchers::new(limits.watch_history_bytes()).into(),
            metrics: Arc::default(),
            script_monitor: Arc::new(script_monitor),
            contacts: watch::Sender::default(),
            awaited: watch::Sender::default(),
            is_steady: watch::Sender::default(),
            cache_reads: watch::Sender::default(),
            relayed: watch::Sender::new(RelayQueue::new(limits.waiting_bytes())),
            founding: founding::Gate::new(!config.membership.join.is_empty()),
            sentinels: PeerTable::default(),
            sites: watch::Sender::default(),
            availability: watch::Sender::new(availability),
            disruptions: Arc::default(),
            proxies: Arc::default(),
            profilers: Arc::default(),
            saves: Saves::new(),
            backup_streams: backup::Streams::new(),
            backup_schedule: backup::Schedule::default(),
            observer: OnceLock::new(),
            session_calls: Arc::default(),
            feature_level: FeatureLevel::V1.0.into(),
            script_delay_ms: AtomicU64::default(),
            stop: watch::Sender::default(),
        })
    }

    /// Returns the state that the frontends and the script engine share.
    pub(crate) fn services(&self) -> Services {
        Services {
            access: self.access.clone(),
            metrics: self.metrics.clone(),
            scripts: self.script_monitor.clone(),
            subscriptions: Arc::clone(&self.subscriptions),
            watchers: Some(Arc::clone(&self.watchers)),
            working_memory: Some(Arc::clone(&self.working_memory)),
            dispatcher: Arc::clone(&self.session_calls) as _,
            has_sentinel: self.has_sentinel,
            io_threads: self.io_threads.len(),
            has_strict_slots: self.has_strict_slots,
            has_random_client_ids: true,
            shards: self.shards.clone(),
            successor: Arc::clone(&self.successor),
            sites: self.sites.clone(),
            availability: self.availability.clone(),
            disruptions: Arc::clone(&self.disruptions),
            proxies: Arc::clone(&self.proxies),
            profilers: Arc::clone(&self.profilers),
        }
    }

    pub(crate) fn connector(&self, peer: NodeId, at: Endpoint, timeout: Duration) -> Connector {
        let (tls, network) = (self.tls.clone(), Arc::clone(&self.host.network));
        Connector::new(peer, at, tls, network, Traffic::Calls(timeout))
    }

    /// Begins a clean stop. Only the first request counts.
    pub(crate) fn request_stop(&self, request: StopRequest) {
        self.stop.send_modify(|first| *first = first.or(Some(request)));
    }

    pub(crate) async fn stop_requested(&self) -> StopRequest {
        let request = self.stop.subscribe().wait_for(Option::is_some).await.map(|it| *it);
        request.ok().flatten().expect("the sender is alive and has a request")
    }

    pub(crate) fn is_removed(&self) -> bool {
        matches!(*self.stop.borrow(), Some(StopRequest::Removed { .. }))
    }

    pub(crate) fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level.load(Ordering::Relaxed))
    }

    pub(crate) fn set_feature_level(&self, level: FeatureLevel) {
        self.feature_level.store(level.0, Ordering::Relaxed);
    }

    /// Sets how much longer requests may wait, because the leader runs a long script.
    pub(crate) fn set_script_delay_ms(&self, ms: u64) {
        self.script_delay_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn script_delay_ms(&self) -> u64 {
        self.script_delay_ms.load(Ordering::Relaxed)
    }

    /// Returns how long a request may wait for its outcome. Any write may have to wait for a
    /// script, so the timeout grows with the script time limit, and during a long script.
    pub(crate) fn request_timeout(&self) -> Duration {
        let extra_ms = self.script_monitor.time_limit_ms().saturating_sub(DEFAULT_TIME_LIMIT_MS);
        let extra_ms = extra_ms.saturating_add(self.script_delay_ms());
        // The cap keeps deadlines representable, whatever CONFIG SET was given.
        REQUEST_TIMEOUT + Duration::from_millis(extra_ms.min(u32::MAX.into()))
    }
}

fn access_settings(config: &Config) -> access::Settings {
    let (users, mut settings) = (&config.security.users, access::Settings::default());
    settings.password = users.requirepass.as_ref().map(|password| password.expose().to_vec());
    settings.file = users.acl_file.clone().map(|path| (path, check_command_name as _));
    settings.is_protected = users.is_protected;
    (settings.data_dir, settings.http_port) = (Some(config.data_dir.clone()), config.http_port);
    settings.has_users = !matches!(Marker::Users.read(&config.data_dir), Ok(None))
        || config.security.join_credentials.is_some();
    settings.authority = match config.shards.as_ref() {
        Some(shards) if shards.shard.index() > 0 => Authority::Copied,
        Some(shards) if shards.replaces || shards.replaced_group.is_some() => Authority::Inherited,
        _ => Authority::Own,
    };
    settings
}

impl fmt::Debug for NodeShared {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("NodeShared").field("routing", &self.routing).finish_non_exhaustive()
    }
}
