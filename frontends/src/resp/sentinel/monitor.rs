//! Options and shared state of the Sentinel server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raftkv_storage::types::NodeId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::down_times::DownTimes;
use super::topology::{Details, Topology, has_master};
use crate::backend::topology::{self, GroupView};
use crate::backend::{Backend, Routing, Services};
use crate::cluster::Cluster;
use crate::cluster::availability::Availability;
use crate::cluster::sites::Sites;
use crate::resp::options;
use crate::resp::shared::ServerState;

/// In forward mode, a new leader is announced this much later, if its predecessor is alive. Some
/// libraries close their connections on the announcement, and repeat what has no reply yet. So the
/// predecessor first answers the writes that it has started.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(100);
/// For this long, the predecessor starts no other writes. That outlasts libraries that poll for the
/// master every second, such as Redisson, and ends before the 2 s after which Jedis times out.
pub const HOLD_AFTER_LEADING_MS: u64 = 1_700;

/// Settings of the Sentinel server.
#[derive(Clone, Debug)]
pub struct Options {
    /// The name under which clients look up the cluster. It must not contain whitespace.
    pub master_name: String,
    /// Open connections. Further ones get an error and are closed.
    pub max_connections: usize,
    /// For how long after the loss of a leader queries wait for the next one.
    pub leader_timeout: Duration,
    /// Whether the server stops listening while it can name no master. Open connections stay.
    pub refuses_without_master: bool,
}

impl Options {
    /// Returns the default settings for a master name.
    #[must_use]
    pub fn new(master_name: impl Into<String>) -> Self {
        let leader_timeout = Duration::from_millis(1_500);
        Self {
            master_name: master_name.into(),
            max_connections: 10_000,
            leader_timeout,
            refuses_without_master: false,
        }
    }
}

/// The members' Sentinel ports, routing modes and voting rights, which [`Cluster`] lacks.
/// Clones share one table.
#[derive(Clone, Debug, Default)]
pub struct PeerTable(watch::Sender<Details>);

impl PeerTable {
    /// Records a peer's Sentinel port, or that it has none.
    pub fn set_port(&self, peer: NodeId, port: Option<u16>) {
        self.0.send_if_modified(|Details { ports, .. }| ports.insert(peer, port) != Some(port));
    }

    /// Records whether a peer is in forward mode.
    pub fn set_forwards(&self, peer: NodeId, forwards: bool) {
        self.0.send_if_modified(|it| it.forwards.insert(peer, forwards) != Some(forwards));
    }

    /// Sets the members that neither vote nor lead.
    pub fn set_learners(&self, ids: BTreeSet<NodeId>) {
        self.0.send_if_modified(|Details { learners, .. }| {
            std::mem::replace(learners, ids) != *learners
        });
    }
}

/// The state that all Sentinel connections share.
pub(super) struct Monitor {
    /// This port's clients, which are separate from those of the Redis port.
    pub(super) shared: ServerState,
    pub(super) options: Options,
    pub(super) down_times: DownTimes,
    /// The cluster as it is announced.
    cluster: watch::Receiver<Arc<Cluster>>,
    peer_table: PeerTable,
    /// Whether the current election has outlasted the timeout. A node that is cut off then answers
    /// at once, so that clients move on to the next sentinel.
    is_election_overdue: watch::Sender<bool>,
}

impl Monitor {
    /// Also returns the task that feeds the monitor, which ends when the store has stopped.
    pub(super) fn new(
        backend: Backend,
        peer_table: PeerTable,
        options: Options,
    ) -> (Self, impl Future<Output = ()>) {
        let (mut cluster, mut feed) = (backend.store.cluster(), None);
        if backend.store.routing() == Routing::Forward {
            let (announced, delayed) = watch::channel(Arc::clone(&cluster.borrow()));
            feed = Some(delay_new_leaders(std::mem::replace(&mut cluster, delayed), announced));
        }
        let monitor = Self {
            options,
            down_times: DownTimes::default(),
            cluster,
            shared: ServerState::without_observer(backend, options::Options::default(), 0),
            peer_table,
            is_election_overdue: watch::Sender::new(false),
        };
        (monitor, async {
            match feed {
                Some(feed) => feed.await,
                None => std::future::pending().await,
            }
        })
    }

    /// Times each election. Returns when the store has stopped.
    pub(super) async fn time_elections(&self) {
        while self.wait_until_has_master(false).await {
            let elected = timeout(self.options.leader_timeout, self.wait_until_has_master(true));
            if elected.await.is_err() {
                self.is_election_overdue.send_replace(true);
            }
            if !self.wait_until_has_master(true).await {
                return;
            }
            self.is_election_overdue.send_replace(false);
        }
    }

    /// Waits until there is a leader or the election is overdue.
    pub(super) async fn wait_for_election(&self) {
        let mut overdue = self.is_election_overdue.subscribe();
        tokio::select! {
            _ = self.wait_until_has_master(true) => {}
            _ = overdue.wait_for(|is_overdue| *is_overdue) => {}
        }
    }

    pub(super) fn is_loading(&self) -> bool {
        self.cluster.borrow().loading
    }

    /// Returns false if the store stops first.
    pub(super) async fn wait_until_loaded(&self) -> bool {
        self.cluster.clone().wait_for(|cluster| !cluster.loading).await.is_ok()
    }

    /// Waits briefly until every live peer has told whether it has a Sentinel port. Redisson
    /// replaces its list of sentinels with that of any reply, and needs two to start.
    pub(super) async fn wait_for_peers(&self) {
        let mut view = self.view(String::new());
        let heard = async {
            while !view.knows_live_peers() {
                view.changed().await;
            }
        };
        let _ = timeout(self.options.leader_timeout, heard).await;
    }

    /// Returns false if the store stops first.
    pub(super) async fn wait_until_has_master(&self, wanted: bool) -> bool {
        self.cluster.clone().wait_for(|cluster| has_master(cluster) == wanted).await.is_ok()
    }

    /// Returns the view of a client that has connected to `local_host`.
    pub(super) fn view(&self, local_host: String) -> View {
        let services = self.shared.backend.services.clone();
        View {
            cluster: self.cluster.clone(),
            details: self.peer_table.0.subscribe(),
            sites: services.sites.subscribe(),
            availability: services.availability.subscribe(),
            services,
            routing: self.shared.backend.store.routing(),
            local_host,
        }
    }
}

/// Copies the cluster's updates, but prolongs an election by [`ANNOUNCEMENT_DELAY`] if it has
/// replaced a leader that is alive.
async fn delay_new_leaders(
    mut updates: watch::Receiver<Arc<Cluster>>,
    announced: watch::Sender<Arc<Cluster>>,
) {
    let mut latest = announced.borrow().leader.or(announced.borrow().last_leader);
    loop {
        let cluster = Arc::clone(&updates.borrow_and_update());
        let former = std::mem::replace(&mut latest, cluster.leader.or(cluster.last_leader));
        let is_alive = |id| id == cluster.node || cluster.member(id).is_some_and(|it| it.live);
        if cluster.leader.is_some() && former != latest && former.is_some_and(is_alive) {
            let electing =
                Cluster { leader: None, last_leader: former, ..Cluster::clone(&cluster) };
            announced.send_replace(Arc::new(electing));
            sleep(ANNOUNCEMENT_DELAY).await;
            continue;
        }
        announced.send_replace(cluster);
        if updates.changed().await.is_err() {
            return;
        }
    }
}

/// One connection's source of topologies.
pub(super) struct View {
    cluster: watch::Receiver<Arc<Cluster>>,
    details: watch::Receiver<Details>,
    sites: watch::Receiver<Sites>,
    availability: watch::Receiver<Availability>,
    services: Services,
    routing: Routing,
    local_host: String,
}

impl View {
    fn group(&self) -> GroupView {
        let cluster = Arc::clone(&self.cluster.borrow());
        topology::Topology::new(&self.services, &cluster).seen_from(Some(&self.local_host)).own()
    }

    pub(super) fn topology(&self) -> Topology {
        Topology::new(&self.group(), &self.details.borrow(), self.routing)
    }

    fn knows_live_peers(&self) -> bool {
        let cluster = self.group().cluster;
        let mut peers = cluster.members.iter().filter(|it| it.live && it.id != cluster.node);
        peers.all(|peer| self.details.borrow().ports.contains_key(&peer.id))
    }

    /// Waits until the topology may have changed. Cancel safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.cluster.changed() => {}
            Ok(()) = self.details.changed() => {}
            Ok(()) = self.sites.changed() => {}
            Ok(()) = self.availability.changed() => {}
            else => std::future::pending().await,
        }
    }
}
