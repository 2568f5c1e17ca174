//! State that the node handle, the event loop and the script thread share.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use raftkv_frontends::access::{self, Access, Authority};
use raftkv_frontends::availability::Availability;
use raftkv_frontends::backend::Services;
use raftkv_frontends::metrics::Metrics;
use raftkv_frontends::resp::check_command_name;
use raftkv_frontends::resp::sentinel::PeerTable;
use raftkv_frontends::script_monitor::{DEFAULT_TIME_LIMIT_MS, ScriptMonitor};
use raftkv_frontends::shards::Shards;
use raftkv_frontends::sites::Sites;
use raftkv_frontends::subscriptions::Directory;
use raftkv_frontends::watchers::Watchers;
use raftkv_frontends::{Observer, Routing, SessionCalls};
use raftkv_ops::config::Config;
use raftkv_ops::limits::Limits;
use raftkv_ops::tls::node::NodeTls;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::health::Alarm;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::memory::WorkingMemory;
use raftkv_storage::keyspace::slots::ShardRecord;
use raftkv_storage::types::{ClusterId, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Endpoint;

use super::backup;
use super::founding;
use super::group_commit::GroupCommit;
use super::host::Host;
use super::io_threads::IoThreads;
use super::peers::contacts::Contacts;
use super::peers::recency::RecentReads;
use super::relay_queue::RelayQueue;
use super::request::REQUEST_TIMEOUT;
use super::snapshots::Saves;
use crate::replica::Origin;
use crate::transport::connector::{Connector, Traffic};

/// A reason to stop.
#[derive(Clone, Copy, Debug)]
pub(super) enum StopRequest {
    /// An operator has asked for it.
    Shutdown,
    /// The node was removed from the cluster. If it `drains`, it first redirects its clients.
    Removed { drains: bool },
    /// The node restarts in this cluster, which was restored from the same data.
    Adopt(Origin),
    /// The node restarts to promote its site.
    Promote,
    /// The node restarts to join `successor`, which has fenced its cluster, through member `via`.
    Rejoin { successor: ClusterId, via: NodeId },
}

pub(super) struct NodeShared {
    pub(super) host: Arc<Host>,
    pub(super) routing: Routing,
    pub(super) has_sentinel: bool,
    has_strict_slots: bool,
    pub(super) shards: Option<Arc<Shards>>,
    /// The applied shard record.
    pub(super) shard_record: watch::Sender<Option<ShardRecord>>,
    pub(super) shard_alarms: watch::Sender<Vec<Alarm>>,
    pub(super) limits: Limits,
    pub(super) working_memory: Arc<WorkingMemory>,
    pub(super) group_commit: GroupCommit,
    pub(super) io_threads: IoThreads,
    pub(super) access: Arc<Access>,
    pub(super) data_dir: PathBuf,
    pub(super) tls: Option<Arc<NodeTls>>,
    pub(super) subscriptions: Arc<Directory>,
    pub(super) watchers: Arc<Watchers>,
    pub(super) script_monitor: Arc<ScriptMonitor>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) contacts: watch::Sender<Contacts>,
    /// The peers in the flags that a restored cluster lacks.
    pub(super) awaited: watch::Sender<Contacts>,
    /// Whether the peers can be polled rarely. Each notification also causes a poll.
    pub(super) is_steady: watch::Sender<bool>,
    pub(super) cache_reads: watch::Sender<RecentReads>,
    pub(super) relayed: watch::Sender<RelayQueue>,
    pub(super) founding: founding::Gate,
    pub(super) sentinels: PeerTable,
    pub(super) sites: watch::Sender<Sites>,
    pub(super) availability: watch::Sender<Availability>,
    pub(super) saves: Saves,
    pub(super) backup_streams: backup::Streams,
    pub(super) backup_schedule: backup::Schedule,
    /// The RESP frontend registers these two when it starts.
    pub(super) observer: OnceLock<Arc<dyn Observer>>,
    pub(super) session_calls: Arc<OnceLock<Arc<dyn SessionCalls>>>,
    feature_level: AtomicU32,
    stop: watch::Sender<Option<StopRequest>>,
}

impl NodeShared {
    pub(super) fn new(
        config: &Config,
        tls: Option<Arc<NodeTls>>,
        host: Arc<Host>,
    ) -> anyhow::Result<Self> {
        let limits = config.limits;
        let script_monitor = ScriptMonitor::default();
        script_monitor.set_time_limit_ms(limits.script_time_ms());
        script_monitor.set_memory_limit_bytes(limits.script_memory_bytes());
        let access = Access::new(access_settings(config), Arc::default())?;
        let mut availability = Availability::default();
        availability.election_timeout = Duration::from_millis(config.election_timeout_ms.into());
        Ok(Self {
            host,
            working_memory: WorkingMemory::new(limits.working_memory_bytes(0)).into(),
            group_commit: GroupCommit::new(Instant::now()),
            io_threads: IoThreads::start(config.clients.io_threads, limits.worker_threads())
                .context("cannot start the I/O threads (--io-threads)")?,
            access: Arc::new(access),
            data_dir: config.data_dir.clone(),
            routing: config.clients.routing,
            has_sentinel: config.clients.sentinel_port.is_some(),
            has_strict_slots: config.clients.has_strict_slots,
            shards: config.shards().map(|it| Shards::new(it.shard).into()),
            shard_record: watch::Sender::default(),
            shard_alarms: watch::Sender::default(),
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
            founding: founding::Gate::default(),
            sentinels: PeerTable::default(),
            sites: watch::Sender::default(),
            availability: watch::Sender::new(availability),
            saves: Saves::new(),
            backup_streams: backup::Streams::new(),
            backup_schedule: backup::Schedule::default(),
            observer: OnceLock::new(),
            session_calls: Arc::default(),
            feature_level: FeatureLevel::V1.0.into(),
            stop: watch::Sender::default(),
        })
    }

    /// Returns the state that the frontends and the script engine share.
    pub(super) fn services(&self) -> Services {
        let mut services =
            Services::new(self.access.clone(), self.metrics.clone(), self.script_monitor.clone());
        services.subscriptions = Arc::clone(&self.subscriptions);
        services.watchers = Some(Arc::clone(&self.watchers));
        services.working_memory = Some(Arc::clone(&self.working_memory));
        services.dispatcher = Arc::clone(&self.session_calls) as _;
        services.has_sentinel = self.has_sentinel;
        services.has_strict_slots = self.has_strict_slots;
        services.shards.clone_from(&self.shards);
        services.sites = self.sites.clone();
        services.availability = self.availability.clone();
        services.io_threads = self.io_threads.len();
        services
    }

    /// Returns a connector for small calls to a peer.
    pub(super) fn connector(&self, peer: NodeId, at: Endpoint, timeout: Duration) -> Connector {
        let (tls, network) = (self.tls.clone(), Arc::clone(&self.host.network));
        Connector::new(peer, at, tls, network, Traffic::Calls(timeout))
    }

    /// Begins a clean stop. Only the first request counts.
    pub(super) fn request_stop(&self, request: StopRequest) {
        self.stop.send_modify(|first| *first = first.or(Some(request)));
    }

    pub(super) async fn stop_requested(&self) -> StopRequest {
        let request = self.stop.subscribe().wait_for(Option::is_some).await.map(|it| *it);
        request.ok().flatten().expect("the sender is alive and has a request")
    }

    pub(super) fn is_removed(&self) -> bool {
        matches!(*self.stop.borrow(), Some(StopRequest::Removed { .. }))
    }

    /// Returns the applied feature level.
    pub(super) fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level.load(Ordering::Relaxed))
    }

    pub(super) fn set_feature_level(&self, level: FeatureLevel) {
        self.feature_level.store(level.0, Ordering::Relaxed);
    }

    /// Returns how long a request may wait for its outcome. Any write may have to wait for a
    /// script, so the timeout grows with the script time limit.
    pub(super) fn request_timeout(&self) -> Duration {
        let extra_ms = self.script_monitor.time_limit_ms().saturating_sub(DEFAULT_TIME_LIMIT_MS);
        // The cap keeps deadlines representable, whatever CONFIG SET was given.
        REQUEST_TIMEOUT + Duration::from_millis(extra_ms.min(u32::MAX.into()))
    }
}

fn access_settings(config: &Config) -> access::Settings {
    let (users, mut settings) = (config.users(), access::Settings::default());
    settings.password = users.requirepass.as_ref().map(|password| password.expose().to_vec());
    settings.file = users.acl_file.clone().map(|path| (path, check_command_name as _));
    settings.is_protected = users.is_protected;
    (settings.data_dir, settings.http_port) = (Some(config.data_dir.clone()), config.http_port);
    settings.has_users = !matches!(Marker::Users.read(&config.data_dir), Ok(None))
        || config.join_credentials().is_some();
    settings.authority = match config.shards() {
        Some(shards) if shards.shard.index() > 0 => Authority::Copied,
        Some(shards) if shards.replaces => Authority::Inherited,
        _ => Authority::Own,
    };
    settings
}

impl fmt::Debug for NodeShared {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Shared").field("routing", &self.routing).finish_non_exhaustive()
    }
}
