//! The thread that runs all requests to object stores, so that their callers can block.

use std::future::pending;
use std::io;
use std::sync::{LazyLock, Mutex, PoisonError, mpsc};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::error::Error;

/// How long a caller waits for the store to discard an upload.
pub(super) const ABORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Set when the process exits. Each unfinished upload has a receiver.
pub(super) static EXITING: LazyLock<watch::Sender<bool>> = LazyLock::new(Default::default);

/// Fails all uploads, and waits briefly for their threads to delete uploaded parts and temporary
/// files. Call it only just before the process exits: all later uploads fail too.
pub fn abort_uploads() {
    if !EXITING.is_closed() {
        EXITING.send_replace(true);
        let discarded = Pending::spawn(async {
            EXITING.closed().await;
            Ok(())
        });
        discarded.detach_after(ABORT_TIMEOUT);
    }
}

/// A request that is under way. Dropping it cancels the request.
#[derive(Debug)]
pub(crate) struct Pending<T> {
    result: mpsc::Receiver<Result<T, Error>>,
    task: Option<AbortHandle>,
}

impl<T: Send + 'static> Pending<T> {
    pub(super) fn ready(result: Result<T, Error>) -> Self {
        let (sender, receiver) = mpsc::channel();
        let _ = sender.send(result);
        Self { result: receiver, task: None }
    }

    pub(super) fn spawn(request: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        let runtime = match runtime() {
            Ok(runtime) => runtime,
            Err(error) => return Self::ready(Err(Error::store("start", "the S3 client", error))),
        };
        let (sender, result) = mpsc::channel();
        let task = runtime.spawn(async move { drop(sender.send(request.await)) });
        Self { result, task: Some(task.abort_handle()) }
    }

    pub(crate) fn wait(self) -> Result<T, Error> {
        let failed = |_| Error::store("run", "the S3 client", "its task has panicked");
        self.result.recv().map_err(failed)?
    }

    /// Takes the result if it arrives in time.
    pub(super) fn wait_at_most(&self, limit: Duration) -> Option<Result<T, Error>> {
        self.result.recv_timeout(limit).ok()
    }

    /// Waits a while for a request whose result does not matter, and then leaves it running.
    pub(super) fn detach_after(mut self, limit: Duration) {
        self.wait_at_most(limit);
        self.task = None;
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}

/// Starts the thread on first use. It lasts as long as the process.
fn runtime() -> io::Result<Handle> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut started = RUNTIME.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*started {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("archive-io".to_owned());
    thread.spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(started.insert(handle).clone())
}
