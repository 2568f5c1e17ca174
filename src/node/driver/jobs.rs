//! Jobs: the work that the replica hands to other threads, and its results.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use raftkv_raft::Raft;
use raftkv_replica::{Checkpoint, Effects, Input, Replica, persist};
use raftkv_storage::fs::Place;
use raftkv_storage::wal::Reader;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::catch_up::CatchUp;
use super::fatal::Fatal;
use super::scripts::ScriptThread;
use super::workers::Workers;
use crate::shared::NodeShared;

#[derive(Debug)]
pub(super) struct Jobs {
    pub(super) workers: Workers,
    pub(super) scripts: ScriptThread,
    pub(super) catch_up: CatchUp,
    log: Reader,
    snapshot_dir: Place,
    /// Expensive entries, a digest, a reload, and one read of evicted entries per follower.
    running: JoinSet<Input>,
    /// Whether a job was spawned since the last poll, and so has no waker registered yet.
    pub(super) needs_poll: bool,
}

impl Jobs {
    pub(super) fn new(
        log: Reader,
        snapshot_dir: Place,
        shared: &Arc<NodeShared>,
        replica: &mut Replica,
    ) -> Self {
        let workers = Workers::new(shared);
        let scripts = ScriptThread::new(Arc::clone(shared), replica);
        let (catch_up, running) = (CatchUp::new(log.clone()), JoinSet::new());
        Self { workers, scripts, catch_up, log, snapshot_dir, running, needs_poll: false }
    }

    pub(super) fn start(
        &mut self,
        effects: &mut Effects,
        raft: &Raft,
        now: Instant,
    ) -> Result<(), Fatal> {
        if let Some(work) = effects.offloaded_entry.take() {
            self.spawn(Box::new(move || Input::Applied(Box::new(work.run()))));
        }
        if let Some(job) = effects.reload_job.take() {
            let (dir, log) = (self.snapshot_dir.clone(), self.log.clone());
            warn!(through = %job.through, "loading the data again, because a log entry has panicked");
            self.spawn(Box::new(move || Input::Reloaded(persist::reload(*job, &dir, &log).into())));
        }
        if let Some(view) = effects.digest_job.take() {
            self.spawn(Box::new(move || Input::Digest(Checkpoint::of(view))));
        }
        while let Some(read) = effects.log_reads.pop() {
            let job = self.catch_up.job(read, raft, now);
            self.spawn(job);
        }
        if !effects.garbage.is_empty() {
            self.workers.free(std::mem::take(&mut effects.garbage), now);
        }
        if let Some(job) = effects.script_job.take() {
            self.needs_poll = true;
            self.scripts.start_job(job).map_err(Fatal::ScriptThread)?;
        }
        Ok(())
    }

    fn spawn(&mut self, job: Box<dyn FnOnce() -> Input + Send>) {
        self.needs_poll = true;
        self.running.spawn_blocking(job);
    }

    /// Polls for the next result. A worker's panic is propagated to the event loop.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Input>> {
        self.needs_poll = false;
        match self.running.poll_join_next(cx) {
            Poll::Ready(Some(Ok(input))) => Poll::Ready(Some(input)),
            Poll::Ready(Some(Err(error))) => std::panic::resume_unwind(error.into_panic()),
            _ => pin!(self.scripts.next_done()).poll(cx).map(|done| done.map(Input::ScriptsDone)),
        }
    }
}
