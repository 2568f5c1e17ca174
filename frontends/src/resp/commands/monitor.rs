//! MONITOR: starts and ends a connection's stream of the commands of a node or the cluster.

use raftkv_storage::keyspace::Reply;
use tokio::time::Instant;

use super::outcome::Outcome;
use crate::resp::session::Session;
use crate::resp::shared::registry::Client;
use crate::resp::shared::{ServerState, monitors};

/// MONITOR. As in Redis, a second call has no reply.
pub(super) async fn start(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    covers_cluster: bool,
) -> Outcome {
    if session.in_exec.is_some() {
        return Reply::error("ERR MONITOR isn't allowed for DENY BLOCKING client").into();
    }
    let Some(registered) = shared.clients.find(client.id).filter(|_| !session.is_monitor) else {
        return Outcome::NoReply;
    };
    // The users may have changed while earlier commands of the pipeline ran.
    session.refresh_login(shared, client);
    session.is_monitor = true;
    let subscription = covers_cluster.then(|| shared.monitors.relay.subscribe());
    shared.monitors.add(registered, subscription.clone());
    // The event loop may have enforced newer users just before the monitor was added.
    session.refresh_login(shared, client);
    if !keeps_permission(session, shared, client) {
        return Outcome::Disconnect;
    }
    // Every command after the reply must be shown. Lines that arrive meanwhile follow the reply.
    if let Some(subscription) = subscription {
        let since = Instant::now();
        subscription.wait_until_started().await;
        client.add_peer_wait(since.elapsed());
    }
    Reply::Ok.into()
}

/// Ends MONITOR mode, and drops the unread lines.
pub(super) fn stop(session: &mut Session, shared: &ServerState, client: &Client) {
    session.is_monitor = false;
    shared.monitors.remove(client);
}

/// Returns the reply to AUTH or HELLO. It closes a monitor whose new user lacks the permission.
pub(super) fn after_login(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    outcome: Outcome,
) -> Outcome {
    match keeps_permission(session, shared, client) {
        true => outcome,
        false => Outcome::Close(outcome.into_element(shared)),
    }
}

/// Ends MONITOR mode and returns false, if the session's user may not be in it.
fn keeps_permission(session: &mut Session, shared: &ServerState, client: &Client) -> bool {
    let is_permitted = !session.is_monitor
        || session.login.caller().is_some_and(|caller| monitors::is_permitted(caller.user()));
    if !is_permitted {
        stop(session, shared, client);
    }
    is_permitted
}
