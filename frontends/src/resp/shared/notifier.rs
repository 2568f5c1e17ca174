//! Passes the store's events to tracking clients and subscribers, and tells them when this node is
//! cut off from those events. Also applies a change of the users to idle connections, and passes
//! on a change of the limits.
//!
//! The store's event loop calls this code, so it catches its own panics. It then closes the clients
//! that may have missed an event.

use std::sync::Arc;

use raftkv_storage::keyspace::ClusterLimits;
use raftkv_storage::keyspace::acl::{Revoked, User};
use raftkv_storage::keyspace::changes::{Change, Span};
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::types::Index;
use raftkv_support::contain;
use tokio::sync::watch;
use tokio::time::{Duration, timeout};

use super::barrier::DEADLINE;
use super::cluster_limits::Limits;
use super::monitors;
use super::pubsub::Broker;
use super::registry::{Client, Registry};
use super::tracking::{Closing, Tracking};
use crate::backend::Observer;
use crate::cluster::Cluster;
use crate::services::access::{Access, InForce};
use crate::services::subscriptions::Topic;

/// A node that has no leader for this long counts as cut off, and ends its clients' caching.
const ELECTION_WAIT: Duration = Duration::from_secs(1);

/// The RESP server's observer of the store.
#[derive(Clone, Debug)]
pub(crate) struct Notifier {
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) broker: Arc<Broker>,
    pub(crate) clients: Arc<Registry>,
    pub(crate) access: Arc<Access>,
    pub(super) limits: Arc<Limits>,
}

impl Notifier {
    /// The server's background task. Never returns.
    pub(crate) async fn run(self, cluster: watch::Receiver<Arc<Cluster>>) {
        tokio::join!(self.broker.run(), self.broker.send_positions(), self.watch_leader(cluster));
    }

    /// A node that finds the next leader in time gets every event from its log, and tells nobody.
    async fn watch_leader(&self, mut cluster: watch::Receiver<Arc<Cluster>>) {
        let has_leader = |cluster: &Arc<Cluster>| cluster.leader.is_some();
        while cluster.wait_for(has_leader).await.is_ok() {
            if cluster.wait_for(|cluster| !has_leader(cluster)).await.is_err() {
                return;
            }
            if timeout(ELECTION_WAIT, cluster.wait_for(has_leader)).await.is_ok() {
                continue;
            }
            self.invalidate(|tracking| tracking.end_caching(Closing::AtOnce));
            if timeout(DEADLINE - ELECTION_WAIT, cluster.wait_for(has_leader)).await.is_err() {
                self.broker.disconnect_all("this node has no leader");
            }
        }
    }

    /// Closes a client whose user has changed, if it may no longer get what is pushed to it.
    pub(super) fn enforce_users(&self, client: &Client, InForce { users, revision }: &InForce) {
        let mut info = client.info();
        let Some(caller) = info.caller.as_ref().filter(|it| it.is_outdated(users)) else { return };
        let refreshed = match info.leader_term {
            Some(term) if !self.access.has_changed_after(term) => {
                caller.confirmed().refreshed(users, *revision)
            }
            _ => caller.refreshed(users, *revision),
        };
        let has_other_keys = refreshed
            .as_ref()
            .is_ok_and(|it| !it.user().readable_patterns().eq(caller.user().readable_patterns()));
        info.refreshed = Some(Arc::clone(caller)).zip(refreshed.clone().ok());
        let (is_subscribed, is_monitor) = (info.is_subscribed(), info.is_monitor);
        drop(info);
        // Its cache may hold keys of whose changes it will no longer be told.
        if has_other_keys && self.tracking.mode(client.id).is_some_and(|mode| mode.is_broadcast) {
            client.ask_to_stop();
        }
        match refreshed {
            Ok(caller)
                if self.permits_subscriptions(client, caller.user())
                    && (!is_monitor || monitors::is_permitted(caller.user())) => {}
            _ if is_subscribed || is_monitor => client.revoke_subscriber(),
            // A request in flight still gets its reply.
            Err(Revoked::Deleted) => client.ask_to_stop(),
            Err(Revoked::LoggedOut) if self.tracking.mode(client.id).is_some() => {
                client.ask_to_stop()
            }
            _ => {}
        }
    }

    fn invalidate(&self, send: impl FnOnce(&Tracking)) {
        let sent = contain::call("client tracking", || send(&self.tracking));
        sent.unwrap_or_else(|| self.tracking.disconnect_all());
    }

    fn permits_subscriptions(&self, client: &Client, user: &User) -> bool {
        Topic::ALL.into_iter().all(|topic| {
            let names = self.broker.with_table(|table| table.names_of(client.id, topic));
            names.iter().all(|name| user.permits_channel(name, topic == Topic::Pattern))
        })
    }
}

impl Observer for Notifier {
    fn is_watching(&self) -> bool {
        self.tracking.is_watching()
    }

    fn applied(&self, changes: &[Change], spans: &[Span]) {
        self.invalidate(|tracking| tracking.applied(changes, spans));
    }

    fn reply_overtakes_changes(&self, client: u64) {
        self.invalidate(|tracking| tracking.reply_overtakes_changes(client));
    }

    fn published(&self, messages: Messages) {
        self.broker.publish(messages, &[]);
    }

    fn published_by(&self, messages: Messages, entries: &[(Index, usize)], applied: Index) {
        let has_gap = messages.has_gap;
        if has_gap || !messages.list.is_empty() {
            self.broker.publish(messages, entries);
        }
        self.broker.note_applied(applied, has_gap);
    }

    /// Disconnects all clients: blocked, subscribed and tracking ones would wait forever.
    fn slots_lost(&self) {
        self.clients.all().iter().for_each(|client| client.kill());
    }

    /// The other connections stay open, so that no reply is lost. They get MOVED.
    fn slots_closed(&self, have_moved: bool) {
        self.invalidate(|tracking| tracking.end_caching(Closing::AfterReplies));
        if have_moved {
            self.broker.disconnect_all("the keys have moved to another deployment");
        }
    }

    fn limits_changed(&self, limits: ClusterLimits) {
        contain::call("client limits", || self.limits.set_stored(limits));
    }

    fn users_changed(&self) {
        let Some(in_force) = self.access.in_force() else { return };
        for client in self.clients.all() {
            let enforce = || self.enforce_users(&client, &in_force);
            contain::call("client permissions", enforce).unwrap_or_else(|| client.kill());
        }
    }
}
