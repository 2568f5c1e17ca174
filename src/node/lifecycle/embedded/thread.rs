//! The Raft thread of an embedded node.
//!
//! It has a runtime of its own. So the program's tasks cannot delay heartbeats, and dropping that
//! runtime ends every task of the node and closes every socket.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use raftkv_config::Config;
use raftkv_frontends::backend::Admin;
use raftkv_support::vital::Scope;
use raftkv_support::{task, vital};
use tokio::sync::{oneshot, watch};
use tracing::info_span;

use super::error::NodeError;
use super::store::StoreHandle;
use crate::handle::Handle;
use crate::lifecycle::{self, Bound, Stop};
use crate::shared::StopRequest;

/// The usual stack size of a main thread, on which `raftkv serve` runs the event loop.
const STACK_BYTES: usize = 8 << 20;
const DIVERGENCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The first error of a node. The channel closes once the node has released its resources.
type Failure = watch::Sender<Option<NodeError>>;

/// The owner's end of the thread. Dropping it stops the node, and waits for all its threads.
#[derive(Debug)]
pub(super) struct RaftThread {
    stop: Option<oneshot::Sender<Stop>>,
    failure: watch::Receiver<Option<NodeError>>,
    thread: Option<JoinHandle<()>>,
}

impl RaftThread {
    /// Starts the node, and waits until it accepts requests.
    pub(super) async fn start(config: Config) -> Result<(Self, StoreHandle, Bound), NodeError> {
        let (stop, stopped) = oneshot::channel();
        let (serving, started) = oneshot::channel();
        let (report, failure) = watch::channel(None);
        let builder = std::thread::Builder::new().name("raft".into()).stack_size(STACK_BYTES);
        let thread = builder.spawn(move || run(config, stopped, serving, &report));
        let thread = thread.context("cannot start the Raft thread").map_err(NodeError::new)?;
        let thread = Self { stop: Some(stop), failure, thread: Some(thread) };
        match started.await {
            Ok((store, bound)) => Ok((thread, store, bound)),
            Err(_) => {
                let error = thread.failure().await;
                thread.stop().await.and(Err(error))
            }
        }
    }

    /// Waits for the node's first error.
    pub(super) async fn failure(&self) -> NodeError {
        let mut failure = self.failure.clone();
        let error = failure.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        error.unwrap_or(NodeError::Panicked("raft-thread"))
    }

    /// Stops the node, and returns its first error.
    pub(super) async fn stop(mut self) -> Result<(), NodeError> {
        let _ = self.stop.take().map(|stop| stop.send(Stop::Alone));
        while self.failure.changed().await.is_ok() {}
        self.failure.borrow().clone().map_or(Ok(()), Err)
    }
}

impl Drop for RaftThread {
    fn drop(&mut self) {
        self.stop = None;
        // `run` catches and reports the node's panics.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Runs the node, reports why it has ended, and then waits for its other threads.
fn run(
    config: Config,
    stop: oneshot::Receiver<Stop>,
    serving: oneshot::Sender<(StoreHandle, Bound)>,
    failure: &Failure,
) {
    let _span = info_span!("node", id = %config.node).entered();
    let mut scope = Scope::enter();
    let runtime = match vital::runtime(config.limits.worker_threads()) {
        Ok(runtime) => runtime,
        Err(error) => {
            let error = anyhow::Error::new(error).context("cannot start the async runtime");
            return report(failure, NodeError::new(error));
        }
    };
    let limits = config.limits;
    let on_serving = |handle: Handle, bound| {
        task::spawn(report_divergence(handle.clone(), failure.clone()));
        let _ = serving.send((StoreHandle::start(handle, limits), bound));
    };
    // An owner that drops the node does not wait for a leadership transfer.
    let stop = Box::pin(async { stop.await.unwrap_or(Stop::WithOthers) });
    let node = Box::pin(lifecycle::serve(Arc::default(), config, stop, Box::new(on_serving)));
    let until_end = async {
        tokio::select! {
            biased;
            task = scope.panicked() => Some(NodeError::Panicked(task)),
            ended = node => match ended {
                Ok(None) => None,
                Ok(Some(StopRequest::Shutdown)) => Some(NodeError::ShutDown),
                Ok(Some(StopRequest::Removed { .. })) => Some(NodeError::Removed),
                Ok(Some(
                    StopRequest::Move(_)
                    | StopRequest::StartEmpty(_)
                    | StopRequest::Promote
                    | StopRequest::GiveUp(_),
                )) => Some(NodeError::Restart),
                Err(error) => Some(NodeError::new(error)),
            },
        }
    };
    // After a panic, the node's state is only dropped.
    let ended = catch_unwind(AssertUnwindSafe(|| task::block_on(&runtime, until_end)));
    if let Some(error) = ended.unwrap_or(Some(NodeError::Panicked("event-loop"))) {
        report(failure, error);
    }
    drop(runtime);
    scope.join();
}

async fn report_divergence(handle: Handle, failure: Failure) {
    while let Ok(Some(health)) = handle.health().await {
        if health.diverged {
            return report(&failure, NodeError::Diverged);
        }
        tokio::time::sleep(DIVERGENCE_CHECK_INTERVAL).await;
    }
}

fn report(failure: &Failure, error: NodeError) {
    failure.send_modify(|first| {
        first.get_or_insert(error);
    });
}
