//! Read barriers for decisions about users, which must not rest on a lagging replica.

use std::time::Duration;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::time::{Instant, sleep, timeout};

use crate::access::Access;
use crate::cluster::Role;
use crate::kv::Kv;

const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
const LONG_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// How current the users must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The known users are enough after a short wait.
    Preferred,
    /// The known users are enough only on a node that cannot catch up, which an operator must still
    /// be able to inspect: one without a leader, or a diverged one. For requests about the node.
    IfPossible,
    /// For requests that act on the cluster, and that the store does not check again.
    Required,
}

/// Waits for this node to apply the latest users. Returns whether it has.
pub(crate) async fn catch_up(
    access: &Access,
    kv: &dyn Kv,
    mut freshness: Freshness,
) -> Result<bool, Error> {
    if !access.is_replicated() {
        return Ok(true);
    }
    if freshness == Freshness::IfPossible && !access.has_users() {
        freshness = Freshness::Preferred;
    }
    let (loading, mut cluster) = (Error::Unavailable(Unavailable::Loading), kv.cluster());
    let is_required = freshness == Freshness::Required;
    if is_required && matches_leader(access, kv).await {
        return Ok(true);
    }
    let attempts = async {
        loop {
            let passed = tokio::select! {
                biased;
                _ = cluster.wait_for(|it| it.leader.is_none()), if !is_required => None,
                passed = kv.execute(barrier()) => Some(passed),
            };
            match passed {
                Some(Ok(_)) => return Ok(true),
                Some(Err(error @ Error::Unavailable(_))) if is_required => return Err(error),
                Some(Err(_)) if is_required => {}
                Some(Err(_)) if freshness == Freshness::IfPossible && !is_diverged(kv).await => {}
                Some(Err(_)) | None => return Ok(false),
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    if freshness == Freshness::Preferred {
        return timeout(SHORT_TIMEOUT, attempts).await.unwrap_or(Ok(false));
    }
    match timeout(LONG_TIMEOUT, attempts).await {
        Ok(result) => result,
        Err(_) if kv.cluster().borrow().leader.is_none() => Err(Error::NoLeader),
        Err(_) if !is_required && is_diverged(kv).await => Ok(false),
        Err(_) => Err(loading),
    }
}

/// Waits for this node to apply the latest users, with the timeouts and errors of a read. It
/// retries briefly while the leader is unknown or changes.
pub(crate) async fn pass_barrier(kv: &dyn Kv) -> Result<(), Error> {
    let deadline = Instant::now() + SHORT_TIMEOUT;
    loop {
        match kv.execute(barrier()).await {
            Err(Error::NoLeader | Error::NotLeader { .. }) if Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await
            }
            result => return result.map(drop),
        }
    }
}

fn barrier() -> Batch {
    let mut batch = Batch::new();
    batch.set_for_any();
    batch
}

/// Returns whether a follower has the leader's users. One that lags in other entries, such as a
/// node that is joining, can then still serve an operator.
async fn matches_leader(access: &Access, kv: &dyn Kv) -> bool {
    if kv.cluster().borrow().role == Role::Leader {
        return false;
    }
    let theirs = kv.cluster_status().await.ok().and_then(|status| status.users_revision);
    theirs.is_some() && theirs == access.in_force().map(|in_force| in_force.revision)
}

async fn is_diverged(kv: &dyn Kv) -> bool {
    kv.health().await.is_ok_and(|health| health.is_some_and(|health| health.diverged))
}
