//! Blocking calls to the store of the archive or of scheduled backups.

use anyhow::{Context, anyhow};
use tokio::sync::oneshot;

/// Runs a blocking call on a thread of its own. A hung store must not occupy the worker threads,
/// which snapshots need, nor keep an embedded node from stopping.
pub(crate) async fn offload<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, result) = oneshot::channel();
    let call: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(call())));
    let thread = std::thread::Builder::new().name("archive".into());
    thread.spawn(call).context("cannot start a thread")?;
    result.await.map_err(|_| anyhow!("the archive thread panicked"))
}
