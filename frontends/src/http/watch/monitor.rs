//! Monitor: disconnects the watchers of a node that cannot prove that it is current.
//!
//! Silence on a stream must mean that nothing has changed. So while a node has watchers, one task
//! passes a read barrier every second. That fails without a leader, and also on a follower that
//! hears the leader but does not keep up with it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::RESTORE_TERM_GAP;
use raftkv_support::contain::restarting;
use raftkv_support::task;
use tokio::time::sleep;

use crate::backend::{Services, barrier};
use crate::http::app::App;
use crate::services::watchers::Watchers;

const INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for an election, so that a watcher on a surviving node stays connected.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
const STOPPING: Error = Error::Unavailable(Unavailable::Stopping);

/// Waits until this node has applied every entry that was committed before the call.
pub(super) async fn catch_up(app: &App) -> Result<(), Error> {
    let retries = |error: &Error| *error != Error::Unavailable(Unavailable::Loading);
    let passing = async {
        match barrier::pass(&*app.backend.store, BARRIER_TIMEOUT, retries).await {
            Some(Ok(())) if is_suspended(app).await => Err(Error::NoLeader),
            Some(result) => result,
            None if app.backend.cluster().leader.is_none() => Err(Error::NoLeader),
            None => Err(Error::Unavailable(Unavailable::Busy)),
        }
    };
    tokio::select! {
        passed = passing => passed,
        () = app.stopping() => Err(STOPPING),
    }
}

/// Returns whether this restored or sharded node is refusing clients. Its read barriers still
/// succeed, but another cluster may be taking the writes, so a watch would miss them.
async fn is_suspended(app: &App) -> bool {
    let Services { shards, successor, .. } = &app.backend.services;
    if shards.iter().any(|shards| !shards.is_serving())
        || successor.is_closed.load(Ordering::Relaxed)
    {
        return true;
    }
    let is_restored = app.backend.cluster().term >= RESTORE_TERM_GAP;
    is_restored
        && app
            .backend
            .admin
            .health()
            .await
            .is_ok_and(|health| health.is_some_and(|it| it.suspended))
}

/// Starts the monitor, unless it is running. It ends with the last watcher.
pub(super) fn start(app: Arc<App>, watchers: Arc<Watchers>) {
    if !std::mem::replace(&mut watchers.lock().has_monitor, true) {
        task::spawn(restarting("/watch", move || run(Arc::clone(&app), Arc::clone(&watchers))));
    }
}

async fn run(app: Arc<App>, watchers: Arc<Watchers>) {
    loop {
        let checked = tokio::select! {
            () = sleep(INTERVAL) => catch_up(&app).await,
            () = app.stopping() => Err(STOPPING),
        };
        let mut state = watchers.lock();
        state.ticks += 1;
        for task in state.tasks.values_mut() {
            task.error = task.error.take().or_else(|| checked.clone().err());
            task.wake();
        }
        if state.tasks.is_empty() || checked == Err(STOPPING) {
            state.has_monitor = false;
            return;
        }
    }
}
