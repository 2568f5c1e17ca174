//! Read barriers for decisions about users, which must not rest on a lagging replica.

use std::time::Duration;

use raftkv_storage::outcome::{Error, Unavailable};
use tokio::time::{Instant, sleep, timeout};

use crate::backend::Backend;
use crate::backend::barrier::{self, RETRY_INTERVAL};
use crate::cluster::Role;
use crate::services::access::Access;

pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a read barrier may take before the leader is asked for its users, and asked again.
const COMPARE_INTERVAL: Duration = Duration::from_millis(200);

/// How current the users must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The known users are enough after a short wait.
    Preferred,
    /// The known users are enough only on a node that cannot catch up, which an operator must still
    /// be able to inspect: one without a leader, or a diverged one. For logins and diagnosis.
    IfPossible,
    /// For requests that reveal data or change something, and that the store does not check again.
    Required,
}

/// Waits for this node to apply the latest users. Returns whether it has.
pub(crate) async fn catch_up(
    access: &Access,
    backend: &Backend,
    mut freshness: Freshness,
) -> Result<bool, Error> {
    if !access.is_replicated() {
        return Ok(true);
    }
    if freshness == Freshness::Required {
        return confirm(access, backend, LONG_TIMEOUT).await.map(|()| true);
    }
    if !access.has_users() {
        freshness = Freshness::Preferred;
    }
    let mut cluster = backend.store.cluster();
    let attempts = async {
        loop {
            let passed = tokio::select! {
                biased;
                _ = cluster.wait_for(|it| it.leader.is_none()) => None,
                passed = barrier::attempt(&*backend.store) => Some(passed),
            };
            match passed {
                Some(Ok(_)) => {
                    access.forget_logged();
                    return true;
                }
                Some(Err(_))
                    if freshness == Freshness::IfPossible && !is_diverged(backend).await => {}
                Some(Err(_)) | None => return false,
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    if freshness == Freshness::Preferred {
        return Ok(timeout(SHORT_TIMEOUT, attempts).await.unwrap_or(false));
    }
    let passed = tokio::select! {
        biased;
        passed = barrier::within(&*backend.store, LONG_TIMEOUT, attempts) => passed,
        () = wait_for_same_users(access, backend) => {
            access.forget_logged();
            Some(true)
        }
    };
    match passed {
        Some(is_current) => Ok(is_current),
        None if backend.cluster().leader.is_some() && is_diverged(backend).await => Ok(false),
        None => Err(timeout_error(backend)),
    }
}

/// Fails unless a quorum confirms that this node has the latest users. A node without a leader
/// gives up after `election_wait`.
pub(crate) async fn confirm(
    access: &Access,
    backend: &Backend,
    election_wait: Duration,
) -> Result<(), Error> {
    if !access.is_replicated() {
        return Ok(());
    }
    let barriers =
        barrier::pass(&*backend.store, LONG_TIMEOUT, |it| !matches!(it, Error::Unavailable(_)));
    let leaderless = async {
        sleep(election_wait).await;
        let _ = backend.store.cluster().wait_for(|it| it.leader.is_none()).await;
    };
    tokio::select! {
        biased;
        passed = barriers => passed.ok_or_else(|| timeout_error(backend))??,
        () = wait_for_same_users(access, backend) => {}
        () = leaderless => return Err(Error::NoLeader),
    }
    access.forget_logged();
    Ok(())
}

fn timeout_error(backend: &Backend) -> Error {
    match backend.cluster().leader {
        Some(_) => Error::Unavailable(Unavailable::Loading),
        None => Error::NoLeader,
    }
}

/// Waits for this node to apply the latest users, with the timeouts and errors of a read. It
/// retries briefly while the leader is unknown or changes.
pub(crate) async fn pass_barrier(backend: &Backend) -> Result<(), Error> {
    let deadline = Instant::now() + SHORT_TIMEOUT;
    let retries = |error: &Error| {
        matches!(error, Error::NoLeader | Error::NotLeader { .. }) && Instant::now() < deadline
    };
    barrier::pass(&*backend.store, Duration::MAX, retries).await.unwrap_or(Err(Error::NoLeader))
}

/// As [`pass_barrier`], with the timeouts and errors of a read in forward mode.
pub(crate) async fn pass_routed_barrier(backend: &Backend) -> Result<(), Error> {
    let mut batch = barrier::batch();
    batch.set_forwardable();
    backend.store.execute(batch).await.map(drop)
}

/// Waits until this follower has the same revision of the users as the leader. It can then admit
/// clients even if its log lags, because it is joining or has a slow disk.
async fn wait_for_same_users(access: &Access, backend: &Backend) {
    sleep(COMPARE_INTERVAL).await;
    while !matches_leader(access, backend).await {
        sleep(COMPARE_INTERVAL).await;
    }
}

async fn matches_leader(access: &Access, backend: &Backend) -> bool {
    if backend.cluster().role == Role::Leader {
        return false;
    }
    let theirs = backend.admin.leader_users_revision().await.unwrap_or_default();
    theirs.is_some() && theirs == access.in_force().map(|in_force| in_force.revision)
}

async fn is_diverged(backend: &Backend) -> bool {
    backend.admin.health().await.is_ok_and(|health| health.is_some_and(|health| health.diverged))
}
