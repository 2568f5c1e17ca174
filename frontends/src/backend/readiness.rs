//! Readiness as `/readyz` and the metrics show it: the store's decision, or the reason why there is
//! none.

use raftkv_storage::health::{Health, NotReady};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::NodeId;

use crate::backend::Routing;
use crate::cluster::Cluster;
use crate::services::access::Access;

/// Returns the leader if the node is ready.
pub(crate) fn check(
    cluster: &Cluster,
    health: &Health,
    routing: Routing,
    access: &Access,
) -> Result<NodeId, NotReady> {
    let no_leader = || NotReady::new("no_leader", Error::NoLeader.to_string());
    match &health.readiness {
        Some(readiness) => readiness.not_ready.clone().map_or(Ok(()), Err)?,
        None => check_without_decision(cluster, health, access)?,
    }
    let leader = cluster.leader.and_then(|id| cluster.member(id));
    let leader = leader.filter(|it| routing == Routing::Forward || !it.http_url.is_empty());
    leader.map(|leader| leader.id).ok_or_else(no_leader)
}

/// Checks a store that does not decide its readiness itself.
fn check_without_decision(
    cluster: &Cluster,
    health: &Health,
    access: &Access,
) -> Result<(), NotReady> {
    let (code, message) = if health.recovering {
        ("recovering", "the node is catching up from the leader".to_owned())
    } else if health.diverged {
        ("diverged", "the node's keyspace differs from the majority's".to_owned())
    } else if access.is_locked() && cluster.leader.is_some() {
        ("loading", Error::Unavailable(Unavailable::Loading).to_string())
    } else {
        return Ok(());
    };
    Err(NotReady::new(code, message))
}
