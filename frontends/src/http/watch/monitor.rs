//! Monitor: disconnects the watchers of a node that cannot prove that it is current.
//!
//! Silence on a stream must mean that nothing has changed. So while a node has watchers, one task
//! passes a read barrier every second. That fails without a leader, and also on a follower that
//! hears the leader but does not keep up with it.

use std::sync::Arc;
use std::time::Duration;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::RESTORE_TERM_GAP;
use tokio::time::{sleep, timeout};

use crate::http::app::App;
use crate::task;
use crate::watchers::Watchers;

const INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for an election, so that a watcher on a surviving node stays connected.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const STOPPING: Error = Error::Unavailable(Unavailable::Stopping);

/// Waits until this node has applied every entry that was committed before the call.
pub(super) async fn catch_up(app: &App) -> Result<(), Error> {
    let attempts = async {
        loop {
            let mut barrier = Batch::new();
            barrier.allow_follower_read();
            match app.backend.store.execute(barrier).await {
                Ok(_) if is_suspended(app).await => return Err(Error::NoLeader),
                Ok(_) => return Ok(()),
                Err(error @ Error::Unavailable(Unavailable::Loading)) => return Err(error),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    };
    let is_behind = || match app.backend.cluster().leader {
        Some(_) => Error::Unavailable(Unavailable::Busy),
        None => Error::NoLeader,
    };
    tokio::select! {
        passed = timeout(BARRIER_TIMEOUT, attempts) => passed.unwrap_or_else(|_| Err(is_behind())),
        () = app.stopping() => Err(STOPPING),
    }
}

/// Returns whether this is a restored node that does not serve. Its barriers pass, but the changes
/// may be happening in another cluster.
async fn is_suspended(app: &App) -> bool {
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
        task::spawn(run(app, watchers));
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
