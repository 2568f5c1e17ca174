//! The routes that the event loop publishes, and the per-peer tasks that follow them.

use std::collections::BTreeMap;

use raftkv_replica::timeline::{Peer, Standing, VersionFloor};
use raftkv_storage::members::{Addresses, Incarnation};
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_support::task;
use raftkv_support::vital::vital;
use raftkv_types::small_map::SmallMap;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tonic::transport::Endpoint;

use super::address_book::Route;

/// A node's description of itself in its polls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) id: NodeId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) is_reconfigured: bool,
    pub(crate) addresses: Addresses,
    /// `None` if the node is empty, and may still become any incarnation.
    pub(crate) incarnation: Option<Incarnation>,
    /// In a received poll, the recipient's incarnation in the caller's roster.
    pub(crate) recipient_incarnation: Incarnation,
    pub(crate) standing: Standing,
    pub(crate) version_floor: VersionFloor,
}

impl Caller {
    /// Returns the caller's cluster and the recipient's incarnation there, if the poll shows that a
    /// cluster which has changed its members lists the recipient.
    pub(crate) fn listing(&self) -> Option<(ClusterId, Incarnation)> {
        self.cluster.zip(self.is_reconfigured.then_some(self.recipient_incarnation))
    }

    pub(crate) fn peer(&self) -> Peer {
        let cluster = self.cluster.or(self.standing.timeline.as_ref().map(|it| it.cluster));
        Peer {
            addresses: self.addresses.clone(),
            ..Peer::new(self.id, cluster, self.standing.clone())
        }
    }
}

/// The information needed to call the peers. Empty until the log is loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contacts {
    pub(crate) caller: Option<Caller>,
    pub(crate) routes: SmallMap<NodeId, Route>,
    /// The roster's incarnations, unless zero.
    pub(crate) incarnations: BTreeMap<NodeId, Incarnation>,
    /// The members of superseded clusters, and of a resharding's other side, with their addresses.
    pub(crate) fenced: Vec<(ClusterId, NodeId, String)>,
}

impl Contacts {
    pub(crate) fn endpoints(&self) -> BTreeMap<NodeId, Endpoint> {
        let routes = self.routes.iter();
        routes.filter_map(|(id, route)| Some((*id, endpoint(&route.current)?))).collect()
    }
}

/// Returns `None` unless `address` is valid in a URL.
pub(crate) fn endpoint(address: &str) -> Option<Endpoint> {
    Endpoint::from_shared(format!("http://{address}")).ok()
}

/// Keeps one critical task running per peer, which `start` creates from the peer's id and address.
/// The task is replaced when the route changes, and cancelled when the peer is removed.
pub(super) fn spawn_per_peer<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    mut contacts: watch::Receiver<Contacts>,
    start: impl Fn(NodeId, String) -> F + Send + 'static,
) {
    task::spawn(vital(name, async move {
        let mut tasks = JoinSet::new();
        let mut running = SmallMap::<(NodeId, String), AbortHandle>::new();
        contacts.mark_changed();
        while contacts.changed().await.is_ok() {
            let mut obsolete = std::mem::take(&mut running);
            let routes = contacts.borrow().routes.clone();
            for (id, Route { current, .. }) in routes {
                let key = (id, current.clone());
                let spawn = || task::spawn_in(&mut tasks, vital(name, start(id, current)));
                let task = obsolete.remove(&key).unwrap_or_else(spawn);
                running.insert(key, task);
            }
            obsolete.values().for_each(AbortHandle::abort);
            while tasks.try_join_next().is_some() {}
        }
    }));
}
