//! Panic containment for tasks that serve clients: a panic ends one request or one connection.
//!
//! A panic is [reported](Panic::report) under a fixed name, and its message is not printed, because
//! it may quote a client's data. The unwinding releases permits and locks, and no lock stays
//! poisoned: all users of a standard mutex ignore its poison flag.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use raftkv_storage::keyspace::panics::{self, Panic};

use super::task;

/// The pause before a background task restarts, so that a recurring panic uses little CPU.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Awaits a future, and catches its panic. The future must not be polled after a panic. It is
/// passed by reference, because it would otherwise be stored twice.
#[inline]
pub fn catching<F: Future>(
    mut future: Pin<&mut F>,
) -> impl Future<Output = Result<F::Output, Panic>> {
    poll_fn(move |context| match panics::catch(|| future.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
}

/// Awaits a future. If it panics, reports that under `name`, and returns `None`.
pub async fn contained<F: Future>(name: &'static str, future: Pin<&mut F>) -> Option<F::Output> {
    catching(future).await.inspect_err(|panic| panic.report(name)).ok()
}

/// Runs `work`. If it panics, reports that under `name`, and returns `None`.
#[inline]
pub fn call<T>(name: &'static str, work: impl FnOnce() -> T) -> Option<T> {
    panics::catch(work).inspect_err(|panic| panic.report(name)).ok()
}

/// As [`call`], on a worker thread. Also returns `None` if the runtime stops first.
pub async fn on_worker<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    task::spawn_blocking(move || call(name, work)).await.ok()?
}

/// Runs a background task that all clients depend on, and starts it again after each panic.
pub async fn restarting<F: Future<Output = ()>>(name: &'static str, start: impl Fn() -> F) {
    while contained(name, pin!(start())).await.is_none() {
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn count(name: &str) -> u64 {
        panics::sites().iter().filter(|site| site.command == name).map(|site| site.count).sum()
    }

    #[tokio::test(start_paused = true)]
    async fn background_task_restarts_after_each_panic() {
        let starts = Cell::new(0);
        let run = || async {
            starts.set(starts.get() + 1);
            tokio::task::yield_now().await;
            assert!(starts.get() == 3);
        };
        restarting("test task", run).await;
        assert_eq!((starts.get(), count("test task")), (3, 2));
    }

    #[tokio::test]
    async fn panic_on_a_worker_thread_is_reported() {
        assert_eq!(on_worker("test worker", || 1).await, Some(1));
        assert_eq!(on_worker::<()>("test worker", || panic!("on purpose")).await, None);
        assert_eq!(count("test worker"), 1);
    }
}
