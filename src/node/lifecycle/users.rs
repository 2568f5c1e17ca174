//! Start-up of access control: unlocks the node once it knows the users, and replicates the users
//! from its flags and those that a restore has carried over.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raftkv_config::Config;
use raftkv_frontends::access::Authority;
use raftkv_frontends::backend::{Admin, Store};
use raftkv_frontends::barrier;
use raftkv_replica::persist::later_users::{self, LaterUsers};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_support::task;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use crate::backup::archive::Source;
use crate::handle::Handle;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const SEED_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The least time without a leader after which a node trusts its own log.
const LEADER_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Starts the background task, which ends with the event loop at the latest.
pub(crate) fn start(config: &Config, handle: &Handle) {
    let election_timeout = Duration::from_millis(config.election_timeout_ms.into());
    let leader_timeout = LEADER_TIMEOUT_MIN.max(3 * election_timeout);
    let (handle, dir) = (handle.clone(), config.data_dir.clone());
    task::spawn(async move {
        let work = async {
            let own_dir = dir.clone();
            let later =
                task::spawn_blocking(move || read_later_users(&own_dir)).await.ok().flatten();
            if handle.access().is_locked() || later.is_some() {
                if let Some(later) = later {
                    take_later_users(&handle, &later, dir, leader_timeout).await;
                }
                unlock(&handle, leader_timeout).await;
                if handle.access().authority() != Authority::Copied {
                    replicate_seeds(&handle).await;
                }
            }
        };
        tokio::select! {
            () = work => {}
            () = handle.closed() => {}
        }
    });
}

fn read_later_users(dir: &Path) -> Option<LaterUsers> {
    let path = dir.join(later_users::FILE);
    let found = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        read => read.ok().and_then(|bytes| LaterUsers::decode(&bytes)),
    };
    if found.is_none() {
        error!(path = %path.display(), "cannot read the users from before the restore; check ACL LIST");
    }
    found
}

/// Returns once the cluster has the users that a restore has carried over, or later ones. While the
/// node cannot commit them, clients authenticate against them.
async fn take_later_users(
    handle: &Handle,
    later: &LaterUsers,
    dir: PathBuf,
    leader_timeout: Duration,
) {
    let started = Instant::now();
    loop {
        let attempt = async {
            barrier::attempt(handle).await.ok()?;
            let (_, view) = *handle.freeze().await.ok()?.ok()?;
            let Some(change) = later.change_for(view.cluster()) else { return Some(()) };
            drop(view);
            let mut batch = Batch::changing_users(&change);
            batch.set_forwardable();
            if let Ok([Reply::Ok]) = handle.execute(batch).await.as_deref() {
                info!("replicated the users that the old cluster had after the restored data");
            }
            None
        };
        if timeout(leader_timeout, attempt).await == Ok(Some(())) {
            break;
        }
        if started.elapsed() > leader_timeout && handle.access().is_locked() {
            handle.access().unlock(Some(later.users.clone()));
        }
        sleep(RETRY_INTERVAL).await;
    }
    // Until the cluster has served, this node may still drop its log for that of a peer.
    let remove = move || {
        if !later_users::is_unserved(&(&dir).into()) {
            let _ = std::fs::remove_file(dir.join(later_users::FILE));
        }
    };
    let _ = task::spawn_blocking(remove).await;
}

/// Unlocks the node after a read barrier. Without a leader that would never happen, so clients then
/// authenticate against the users in the node's own log. Requests for keys still need a quorum.
async fn unlock(handle: &Handle, leader_timeout: Duration) {
    let (access, mut cluster) = (handle.access(), handle.cluster());
    let mut leader_seen = Instant::now();
    loop {
        if cluster.borrow().leader.is_some() {
            if barrier::pass(handle, leader_timeout, |_| false).await == Some(Ok(())) {
                return access.unlock(None);
            }
            // A diverged node never passes a barrier, and an operator must be able to inspect it.
            if !handle.health().await.is_ok_and(|health| health.is_some_and(|it| it.diverged)) {
                leader_seen = Instant::now();
            }
        }
        if access.is_locked()
            && leader_seen.elapsed() > leader_timeout
            && let Ok(logged) = handle.logged_users().await
            && (access.authority() == Authority::Own
                || logged.as_ref().unwrap_or(&access.applied()).is_initialized())
        {
            warn!("cannot catch up; clients authenticate against the users in the local log");
            access.unlock(logged);
        }
        let _ = timeout(RETRY_INTERVAL, cluster.changed()).await;
    }
}

/// Commits the seeds that are due. The node must have caught up.
async fn replicate_seeds(handle: &Handle) {
    let access = handle.access();
    if let Some(links) = handle.shard_links() {
        links.wait_until(|| !links.must_inherit_users()).await;
    }
    if access.has_given_seeds() && access.pending_seeds().is_empty() {
        info!(
            "the cluster has applied this --requirepass or --aclfile before; later changes to the \
             users stay in force"
        );
    }
    while let Some(seed) = access.pending_seeds().first() {
        let mut batch = Batch::changing_users(seed);
        batch.set_forwardable();
        match handle.execute(batch).await.as_deref() {
            Ok([Reply::Error(text)]) => {
                let error = String::from_utf8_lossy(text);
                return error!(%error, "cannot apply --requirepass or --aclfile");
            }
            Ok(_) => {
                info!("replicated the users from --requirepass or --aclfile");
                if barrier::attempt(handle).await.is_ok() && access.pending_seeds().is_empty() {
                    break;
                }
            }
            Err(_) => {}
        }
        sleep(SEED_RETRY_INTERVAL).await;
    }
    let _ = task::spawn_blocking(move || access.settle_seeds()).await;
}
