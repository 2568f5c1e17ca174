//! Chooses how the runtime polls the event loop.
//!
//! Tokio polls its `block_on` future after every few dozen tasks, but calls `epoll_wait` before
//! each poll. A task needs no such call, but waits for all other ready tasks, which delays
//! heartbeats if there are thousands. So the event loop is a task only while there are few tasks.

use std::future::poll_fn;
use std::ops::RangeBounds;
use std::pin::Pin;
use std::task::Poll;

use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinSet};

/// The two limits differ, so that a few short connections do not move the event loop each time.
const FEW_TASKS: usize = 128;
const MANY_TASKS: usize = 192;

/// Runs `future` to its end. The caller must be the runtime's `block_on` future.
pub(super) async fn run_promptly<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> Result<T, JoinError> {
    let (mut future, mut output, mut task) = (Box::pin(future), None, JoinSet::new());
    loop {
        match output {
            Some(output) => return Ok(output),
            None => output = poll_while(FEW_TASKS.., future.as_mut()).await,
        }
        if output.is_none() {
            task.spawn(async move { (poll_while(..MANY_TASKS, future.as_mut()).await, future) });
            (output, future) = task.join_next().await.expect("a task was spawned")?;
        }
    }
}

/// Polls `future` while the number of tasks is in this range.
async fn poll_while<F: Future>(
    tasks: impl RangeBounds<usize>,
    mut future: Pin<&mut F>,
) -> Option<F::Output> {
    let metrics = Handle::current().metrics();
    poll_fn(move |context| match tasks.contains(&metrics.num_alive_tasks()) {
        true => future.as_mut().poll(context).map(Some),
        false => Poll::Ready(None),
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::task::{try_id, yield_now};

    use super::*;

    #[tokio::test]
    async fn future_is_a_task_only_among_few_tasks() {
        let was_task = run_promptly(async {
            let (mut was_task, mut others) = (Vec::new(), JoinSet::new());
            for count in [10, 1_000, 10] {
                (0..count).for_each(|_| drop(others.spawn(std::future::pending::<()>())));
                yield_now().await;
                was_task.push(try_id().is_some());
                others.shutdown().await;
            }
            was_task
        });
        assert_eq!(was_task.await.unwrap(), [true, false, true]);
    }
}
