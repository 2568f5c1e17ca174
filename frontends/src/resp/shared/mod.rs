//! Server-wide state that all RESP connections share.
//!
//! Connections may run on several threads, in parallel with each other and with the store's event
//! loop. Locks are taken in this order:
//!
//! ```text
//! limits ─► parameters, broker
//! parameters ─┬─► tracking table ─► registry, a client's info, its pushes
//!             └─► broker ─────────► directory, runtimes, a client's info, its mailbox
//! monitors ───────────────────────► MONITOR feed, a client's mailbox
//! change feed ────────────────────► users, ACL log
//! ```
//!
//! No lock is taken while one in the last column or a `watch::Ref` is held. The tracking table, the
//! broker, the directory and the change feed use `parking_lot`'s eventually fair mutex, so that a
//! connection that locks one repeatedly cannot starve the event loop.

pub(super) mod barrier;
pub(super) mod blocked_keys;
pub(super) mod buffer_usage;
mod client_limits;
mod cluster_limits;
pub(super) mod cursors;
pub(super) mod in_flight;
pub(super) mod linger;
pub(super) mod mailbox;
pub(super) mod monitors;
mod notifier;
pub(super) mod old_logins;
mod pacer;
pub(super) mod parameters;
pub(super) mod pause;
mod peers;
mod proxy_reports;
pub(super) mod pubsub;
pub(super) mod push;
pub(super) mod rediscovery;
pub(super) mod registry;
mod runtimes;
pub(super) mod stats;
pub(super) mod tracking;

use std::sync::Arc;
use std::time::Instant;

use raftkv_proxy::protocol::ProxyReport;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::{Error, Unavailable};

use buffer_usage::BufferUsage;
use client_limits::ClientLimits;
use cluster_limits::{Limits, Targets};
use cursors::Cursors;
use linger::LingerLimits;
use monitors::Monitors;
use notifier::Notifier;
use parameters::Parameters;
use pause::PauseGate;
use peers::Peers;
use proxy_reports::Reports;
use pubsub::{Broker, PendingChanges};
use rediscovery::Demotion;
use registry::{Client, Registry};
use runtimes::Runtimes;
use stats::Stats;
use tracking::Tracking;

use super::errors::{Failure, NO_KEY_SLOT};
use super::options::Options;
use crate::backend::topology::Topology;
use crate::backend::{Backend, Routing, Services};
use crate::cluster::Cluster;
use crate::services::access::Access;
use crate::services::metrics::Metrics;
use crate::services::script_monitor::ScriptMonitor;
use crate::services::subscriptions::Directory;

/// The store and the state of one RESP server. Each part does its own synchronisation.
pub(super) struct ServerState {
    pub(super) backend: Backend,
    pub(super) access: Arc<Access>,
    routing: Routing,
    pub(super) options: Options,
    pub(super) stats: Stats,
    pub(super) metrics: Arc<Metrics>,
    pub(super) monitors: Arc<Monitors>,
    pub(super) buffer_usage: BufferUsage,
    pub(super) linger: LingerLimits,
    pub(super) clients: Arc<Registry>,
    pub(super) runtimes: Arc<Runtimes>,
    pub(super) tracking: Arc<Tracking>,
    pub(super) broker: Arc<Broker>,
    pub(super) subscription_changes: Arc<PendingChanges>,
    pub(super) directory: Arc<Directory>,
    pub(super) scripts: Arc<ScriptMonitor>,
    pub(super) parameters: Arc<Parameters>,
    pub(super) client_limits: Arc<ClientLimits>,
    pub(super) limits: Arc<Limits>,
    pub(super) pause: PauseGate,
    pub(super) peers: Peers,
    pub(super) cursors: Cursors,
    pub(super) proxy_reports: Reports,
    /// Present if the node has a Sentinel port.
    pub(super) rediscovery: Option<Demotion>,
    /// The port that INFO reports.
    pub(super) port: u16,
    pub(super) started: Instant,
}

impl ServerState {
    /// Creates the state, and registers for the store's key changes and messages.
    pub(super) fn new(backend: Backend, options: Options, port: u16) -> Self {
        let shared = Self::without_observer(backend, options, port);
        shared.backend.store.observe(Arc::new(shared.notifier()));
        shared
    }

    /// Creates the state without observing the store's changes, as the Sentinel port needs it.
    pub(super) fn without_observer(backend: Backend, options: Options, port: u16) -> Self {
        let clients = Arc::new(Registry::new(backend.services.has_random_client_ids));
        let runtimes = Arc::<Runtimes>::default();
        let tracking = Arc::new(Tracking::new(Arc::clone(&clients)));
        let Services { access, metrics, scripts, subscriptions: directory, .. } =
            backend.services.clone();
        let routing = backend.store.routing();
        let targets = Targets {
            parameters: Arc::new(Parameters::new(&options, port, routing, &backend.services)),
            scripts: Arc::clone(&scripts),
            clients: Arc::new(ClientLimits::new(&options)),
            broker: Arc::new(Broker::new(Arc::clone(&directory), Arc::clone(&runtimes), &options)),
            metrics: Arc::clone(&metrics),
            tracking: Arc::clone(&tracking),
            access: Arc::clone(&access),
        };
        Self {
            rediscovery: backend.services.has_sentinel.then(|| {
                Demotion::new(Arc::clone(&clients), backend.services.availability.subscribe())
            }),
            parameters: Arc::clone(&targets.parameters),
            backend,
            routing,
            monitors: Arc::new(Monitors::new(&metrics, &access)),
            access,
            broker: Arc::clone(&targets.broker),
            directory,
            scripts,
            subscription_changes: Arc::default(),
            client_limits: Arc::clone(&targets.clients),
            limits: Arc::new(Limits::new(targets)),
            pause: PauseGate::default(),
            peers: Peers::default(),
            cursors: Cursors::new(&options),
            proxy_reports: Reports::default(),
            options,
            stats: Stats::default(),
            metrics,
            buffer_usage: BufferUsage::default(),
            linger: LingerLimits::default(),
            clients,
            runtimes,
            tracking,
            port,
            started: Instant::now(),
        }
    }

    /// Returns whether the node presents itself as a standalone primary, as in forward mode.
    pub(super) fn is_standalone(&self) -> bool {
        self.routing == Routing::Forward
    }

    /// Returns whether it presents itself so to this client. Through a proxy it does in both modes,
    /// or a library that detects a cluster would bypass the proxy.
    pub(super) fn looks_standalone(&self, client: &Client) -> bool {
        self.is_standalone() || client.info().hides_cluster
    }

    /// Returns the reply for a failure. A standalone node never redirects.
    pub(super) fn encode(&self, failure: Failure) -> Reply {
        let cluster = self.backend.cluster();
        self.locate(failure, &cluster).into_reply(&cluster)
    }

    /// Turns a store error into a redirect, if this node knows where the client should go.
    pub(super) fn locate(&self, failure: Failure, cluster: &Cluster) -> Failure {
        let (error, slot) = match failure {
            Failure::Store(error, slot) => (error, slot),
            Failure::Local(error) => return Failure::Store(error, self.own_slot(NO_KEY_SLOT)),
            failure => return failure,
        };
        if let Some(node) = self.backend.services.successor.contact(slot)
            && error != Error::Unknown
        {
            return Failure::Moved(slot, Box::new(node));
        } else if let Some(reason) = self.backend.services.successor.explain(&error) {
            return Reply::error(format!("TRYAGAIN {reason}")).into();
        }
        let topology = || Topology::new(&self.backend.services, cluster);
        let slot = self.own_slot(slot);
        let is_down = match error {
            Error::NoLeader => true,
            Error::NotLeader { .. } => self.is_standalone(),
            // An outage also interrupts waiting commands with `Stopping`, as a shutdown does.
            Error::Unavailable(Unavailable::Stopping) => topology().is_out_of_service(),
            _ => false,
        };
        if !is_down {
            // A leader whose address is not known yet counts as none.
            let lacks_address = matches!(error, Error::NotLeader { leader }
                if cluster.member(leader).is_none_or(|member| member.resp_port == 0));
            return Failure::Store(if lacks_address { Error::NoLeader } else { error }, slot);
        }
        match topology().own_with_reported_leader().as_ref().and_then(|own| own.leader()) {
            Some(leader) => Failure::Moved(slot, Box::new(leader.clone())),
            None => Failure::Store(Error::NoLeader, slot),
        }
    }

    /// Returns the slot for a redirect within the group. Clients update their slot map from MOVED,
    /// so the redirect of a keyless command must not name another shard's slot.
    pub(super) fn own_slot(&self, slot: u16) -> u16 {
        let foreign = self.backend.services.shards.as_ref().filter(|shards| !shards.owns(slot));
        foreign.map_or(slot, |shards| *shards.own.slots().start())
    }

    #[cold]
    pub(super) fn note_probe(&self, client: &Client, report: ProxyReport) {
        // On a link, the client's own address is only a claim.
        if let Some(address) = client.info().proxy.or_else(|| client.peer.parse().ok()) {
            self.backend.services.proxies.note_probe(address.ip(), report);
        }
    }

    /// Applies the users in force to a client whose published login is outdated.
    pub(super) fn enforce_users(&self, client: &Client) {
        if let Some(in_force) = self.access.in_force() {
            self.notifier().enforce_users(client, &in_force);
        }
    }

    /// Returns the task that must run while there are connections.
    pub(super) fn background_task(&self) -> impl Future<Output = ()> + use<> {
        let Backend { store, services, .. } = &self.backend;
        let (availability, clients) = (services.availability.clone(), Arc::clone(&self.clients));
        let (updates, metrics) = (store.cluster(), Arc::clone(&services.metrics));
        let outages =
            rediscovery::watch_outages(updates, availability, self.routing, clients, metrics);
        let notifications = self.notifier().run(store.cluster());
        let (limits, store) = (Arc::clone(&self.limits), Arc::clone(store));
        async move {
            tokio::join!(outages, notifications, limits.retry_pending(&*store));
        }
    }

    /// Returns the additional task of a node with a Sentinel port.
    pub(super) fn rediscovery_task(&self) -> impl Future<Output = ()> + use<> {
        let (cluster, routing) = (self.backend.store.cluster(), self.routing);
        let task = self.rediscovery.clone().map(|demotion| demotion.run(cluster, routing));
        async move {
            if let Some(task) = task {
                task.await;
            }
        }
    }

    fn notifier(&self) -> Notifier {
        Notifier {
            tracking: Arc::clone(&self.tracking),
            broker: Arc::clone(&self.broker),
            clients: Arc::clone(&self.clients),
            access: Arc::clone(&self.access),
            limits: Arc::clone(&self.limits),
        }
    }
}
