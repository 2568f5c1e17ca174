//! The deadlines and errors of read barriers for Redis clients.

use std::time::Duration;

use raftkv_storage::outcome::{Error, Unavailable};

use super::registry::Client;
use crate::backend::{Backend, barrier};
use crate::cluster::Role;

/// The request deadline: how long a node may lack a leader before its clients are told.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
/// The wait of commands that can fall back on this node's own state.
pub(crate) const SHORT_DEADLINE: Duration = Duration::from_secs(1);

/// Passes a read barrier, retrying through start-up and elections. The error is never a redirect.
pub(crate) async fn pass(
    backend: &Backend,
    client: &Client,
    deadline: Duration,
) -> Result<(), Error> {
    let mut last_error = Error::NoLeader;
    let retries = |error: &Error| {
        last_error =
            if let Error::Unavailable(_) = error { error.clone() } else { Error::NoLeader };
        true
    };
    let result = tokio::select! {
        biased;
        result = barrier::pass(&*backend.store, deadline, retries) => result,
        () = client.asked_to_stop() => Some(Err(Error::Unavailable(Unavailable::Stopping))),
    };
    result.unwrap_or(Err(last_error))
}

/// Brings a follower up to date if that is quick. Does nothing on a leader or without one.
pub(crate) async fn catch_up(backend: &Backend, client: &Client) {
    let cluster = backend.cluster();
    if cluster.role == Role::Follower && cluster.leader.is_some() {
        let _ = pass(backend, client, SHORT_DEADLINE).await;
    }
}
