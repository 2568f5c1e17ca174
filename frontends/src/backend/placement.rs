//! Connection placement: starts a connection's task on the runtime that the store has chosen.

use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tracing::warn;

/// Serves an accepted stream on `runtime`, or on the current one. A stream that cannot be moved is
/// closed.
pub(crate) fn spawn<F>(
    tasks: &mut JoinSet<F::Output>,
    runtime: Option<Handle>,
    stream: TcpStream,
    serve: impl FnOnce(TcpStream) -> F,
) where
    F: Future<Output: Send> + Send + 'static,
{
    let _entered = runtime.as_ref().map(Handle::enter);
    // A stream gets its readiness events from the runtime in which it is created.
    let moved = match runtime {
        Some(_) => stream.into_std().and_then(TcpStream::from_std),
        None => Ok(stream),
    };
    match moved {
        Ok(stream) => drop(tasks.spawn(serve(stream))),
        Err(error) => warn!(%error, "cannot pass a connection to an I/O thread"),
    }
}
