//! Rediscovery: makes the clients of a node that cannot serve look for another node.
//!
//! | Clients | Look for another node after | Handled by |
//! |---|---|---|
//! | Sentinel clients | a lost connection; they do not follow MOVED | [`Demotion`] |
//! | Clients in forward mode | a lost connection | [`watch_outages`], [`hangs_up`] |
//! | Cluster clients | MOVED; many ignore CLUSTERDOWN and a single lost connection | [`Referral`] |
//!
//! Commands in progress still get their results. HTTP requests are not affected.

use std::sync::Arc;
use std::time::Duration;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Flags, Spec};
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::info;

use super::registry::{Client, Registry};
use crate::backend::topology::{Topology, is_out_of_service};
use crate::backend::{Backend, Routing};
use crate::cluster::availability::{Availability, Hold};
use crate::cluster::{Cluster, Member, Role};
use crate::resp::errors;
use crate::services::metrics::{Defence, Metrics};

/// For how long after a leader change clients may still arrive with the old address.
const STALE_ADDRESS_PERIOD: Duration = Duration::from_secs(5);
/// A client that comes back this long after CLUSTERDOWN has not looked for another node.
const REFERRAL_INTERVAL: Duration = Duration::from_secs(2);

type Updates = watch::Receiver<Arc<Cluster>>;

/// Returns whether a client's connection is closed in place of this reply. `spec` is the command,
/// if this node has run it by itself.
///
/// A client in forward mode must see what it would see of a Redis that is down. Libraries reconnect
/// and go on after a lost connection, but pass CLUSTERDOWN and TIMEOUT to the application, and
/// their workers then exit. They do expect LOADING, except from a subscription command.
/// A proxy also repeats the commands that this node cannot run at the moment.
#[inline]
pub(crate) fn hangs_up(client: &Client, reply: &Reply, spec: Option<&Spec>) -> bool {
    let Reply::Error(text) = reply else { return false };
    let subscribes = spec.is_some_and(|it| it.is_session() && it.flags.contains(Flags::PUBSUB));
    (errors::is_outage(text) || subscribes && text.starts_with(b"LOADING "))
        && client.info().expects_standalone
        || client.is_proxied() && errors::is_temporary(reply)
}

/// Returns whether a client in forward mode should be disconnected soon, rather than wait for a
/// leader until its request times out.
#[cold]
pub(crate) fn is_down_for(client: &Client, backend: &Backend) -> bool {
    let expects_standalone = client.info().expects_standalone;
    let is_near = || backend.services.availability.borrow().is_outage_near();
    expects_standalone
        && backend.cluster().leader.is_none()
        && (is_near() || is_out_of_service(backend))
}

/// Publishes when an outage begins and ends. Closes the connections of a node that has served, once
/// it is fenced or in an outage. Returns when the store has stopped.
///
/// Without a leader, forward mode closes them before the first requests time out. A Redis that goes
/// down ends all connections together, and a client may rely on that: Celery's worker hangs if its
/// result backend fails before its subscription does.
pub(super) async fn watch_outages(
    mut updates: Updates,
    availability: watch::Sender<Availability>,
    routing: Routing,
    clients: Arc<Registry>,
    metrics: Arc<Metrics>,
) {
    let (mut changes, mut deadline, mut has_served) = (availability.subscribe(), None, false);
    loop {
        let cluster = Arc::clone(&updates.borrow_and_update());
        let facts = changes.borrow_and_update().clone();
        let has_leader = match routing {
            Routing::Redirect => cluster.addressed_leader().is_some(),
            Routing::Forward => cluster.leader.is_some(),
        };
        let serves = has_leader && !facts.is_broken && facts.hold.is_none();
        deadline = (!serves && !cluster.loading)
            .then(|| deadline.unwrap_or_else(|| Instant::now() + facts.outage_timeout()));
        let is_in_outage = deadline.is_some_and(|deadline| deadline <= Instant::now());
        availability.send_if_modified(|known| {
            known.outage_at = deadline;
            std::mem::replace(&mut known.is_in_outage, is_in_outage) != is_in_outage
        });
        has_served |= serves;
        let closes_early = routing == Routing::Forward && !has_leader;
        let margin = if closes_early { facts.outage_margin() } else { Duration::ZERO };
        let close_at = deadline.map(|deadline| deadline - margin);
        let is_due = close_at.is_some_and(|at| at <= Instant::now());
        if (is_due || facts.hold == Some(Hold::Fenced)) && std::mem::take(&mut has_served) {
            let (clients, reason) = (disconnect_all(&clients), "this node cannot serve");
            info!(clients, reason, "disconnecting clients; see /readyz");
            metrics.defences.record(Defence::Disconnect, &reason);
        }
        let timer = if is_due { deadline.filter(|_| !is_in_outage) } else { close_at };
        tokio::select! {
            changed = updates.changed() => if changed.is_err() { return },
            _ = changes.changed() => {}
            () = sleep_until(timer.unwrap_or_else(Instant::now)), if timer.is_some() => {}
        }
    }
}

/// Asks all Redis connections to close, and returns their number.
fn disconnect_all(registry: &Registry) -> usize {
    let mut clients = registry.all();
    clients.retain(|client| !client.info().is_direct);
    clients.iter().for_each(|client| client.ask_to_stop());
    clients.len()
}

/// In redirect mode, redirects or disconnects a client that keeps using a node that is out of
/// service.
///
/// The client first gets CLUSTERDOWN. If it comes back, it gets MOVED to the likeliest member,
/// which makes it fetch the slot map again. It gets that at most once per interval, so two nodes
/// that are out of service cannot redirect it in a loop.
#[derive(Debug, Default)]
pub(crate) struct Referral {
    /// Set after a refusal: the time from which the client is redirected or disconnected.
    due_at: Option<Instant>,
    /// The decision for the current pipeline. Its commands share it, so that they keep their order.
    is_referring: Option<bool>,
}

impl Referral {
    pub(crate) fn is_due(&self, backend: &Backend) -> bool {
        self.is_referring.unwrap_or_else(|| {
            self.due_at.is_some_and(|at| at <= Instant::now()) && is_out_of_service(backend)
        })
    }

    /// Returns the member to which a refused command is redirected, if any.
    pub(crate) fn target(&mut self, backend: &Backend, client: &Client) -> Option<Member> {
        let is_due = self.is_due(backend);
        self.is_referring = Some(is_due);
        if !is_due {
            return None;
        }
        let (cluster, host) = (backend.cluster(), client.local_host());
        Topology::new(&backend.services, &cluster).seen_from(host.as_deref()).likeliest_member()
    }

    /// Records the refusal of a pipeline. A client that may not follow MOVED is disconnected.
    pub(crate) fn end_pipeline(&mut self, backend: &Backend, client: &Client, error: &Error) {
        if *error != Error::NoLeader || !is_out_of_service(backend) {
            *self = Self::default();
            return;
        }
        let is_due = self.is_due(backend);
        if is_due && backend.services.has_sentinel {
            client.ask_to_stop();
        }
        let due_at = self.due_at.filter(|_| !is_due).unwrap_or(Instant::now() + REFERRAL_INTERVAL);
        *self = Self { due_at: Some(due_at), is_referring: None };
    }
}

/// The node's role for Sentinel clients. It is tracked only in redirect mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Replica,
    Master,
    RecentlyDemoted,
}

/// Closes the connections of a demoted master, as Redis Sentinel does. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Demotion {
    clients: Arc<Registry>,
    phase: watch::Sender<Phase>,
    availability: watch::Receiver<Availability>,
}

impl Demotion {
    pub(super) fn new(clients: Arc<Registry>, availability: watch::Receiver<Availability>) -> Self {
        Self { clients, phase: watch::Sender::new(Phase::Replica), availability }
    }

    /// Follows the cluster until the store stops.
    pub(super) async fn run(self, updates: Updates, routing: Routing) {
        if routing == Routing::Redirect {
            self.watch_demotion(updates).await;
        }
    }

    /// Disconnects a client whose command was refused because the master has moved.
    pub(crate) fn handle_error(&self, client: &Client, error: &Error) {
        let is_stopping = *error == Error::Unavailable(Unavailable::Stopping);
        let has_moved = is_stopping || matches!(error, Error::NotLeader { .. } | Error::NoLeader);
        if !has_moved || client.info().expects_standalone {
            return;
        }
        let phase = *self.phase.borrow();
        if phase == Phase::Master || client.is_stopping() {
            // Libraries retry after a lost connection, but pass this error to the application.
            client.kill();
        } else if phase == Phase::RecentlyDemoted && !self.availability.borrow().is_in_outage {
            // Close after replying: a cluster client that has reconnected needs its MOVED. In an
            // outage, the connection stays open until its `Referral` is due.
            client.ask_to_stop();
        }
    }

    async fn watch_demotion(&self, mut updates: Updates) -> Option<()> {
        let leads = |cluster: &Arc<Cluster>| cluster.role == Role::Leader;
        loop {
            updates.wait_for(leads).await.ok()?;
            self.phase.send_replace(Phase::Master);
            updates.wait_for(|cluster| !leads(cluster)).await.ok()?;
            let clients = disconnect_all(&self.clients);
            let reason = "this node is no longer the leader";
            info!(clients, reason, "disconnecting clients for Sentinel");
            self.phase.send_replace(Phase::RecentlyDemoted);
            updates.wait_for(|cluster| cluster.leader.is_some()).await.ok()?;
            let _ = timeout(STALE_ADDRESS_PERIOD, updates.wait_for(leads)).await;
            self.phase.send_replace(Phase::Replica);
        }
    }
}
