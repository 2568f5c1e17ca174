//! Pacer: keeps a thread's run queue short when one event makes thousands of connections ready.
//!
//! A push can serve thousands of blocked clients, a message can have thousands of subscribers, and
//! thousands of workers can disconnect at once. Each connection then makes a system call. The run
//! queue is FIFO, and another client's write passes through it several times, so that write would
//! wait for all those calls, possibly more than once. The connections wait here instead, in order,
//! and the thread polls its sockets and runs its other tasks between two batches of them.

use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};
use tokio::task::yield_now;
use tokio::time::Instant;

/// The fewest connections that continue together.
const BATCH_MIN: u32 = 32;
/// Sets the pacer's minimum rate: one connection per interval. Connections that arrive at a lower
/// rate never wait, and on a busy thread the batches grow to maintain it.
const INTERVAL: Duration = Duration::from_micros(100);

/// The waiting connections of one thread.
#[derive(Debug)]
pub(super) struct Pacer {
    permits: Semaphore,
    /// Locked by the first waiter, which adds the next batch of permits.
    refilled_at: Mutex<Instant>,
}

impl Default for Pacer {
    fn default() -> Self {
        let permits = Semaphore::new(BATCH_MIN as usize);
        Self { permits, refilled_at: Mutex::new(Instant::now()) }
    }
}

impl Pacer {
    /// Waits until the caller belongs to the current batch. Cancel safe.
    pub(super) async fn wait(&self) {
        tokio::select! {
            biased;
            Ok(permit) = self.permits.acquire() => permit.forget(),
            () = self.refill() => {}
        }
    }

    /// Starts the next batch, of which the caller is the first member.
    async fn refill(&self) {
        let arrived_at = Instant::now();
        let mut refilled_at = self.refilled_at.lock().await;
        if refilled_at.elapsed() < INTERVAL * BATCH_MIN {
            yield_now().await;
        }
        let waited = arrived_at.max(*refilled_at).elapsed();
        *refilled_at = Instant::now();
        let batch = waited.div_duration_f64(INTERVAL).max(BATCH_MIN.into());
        self.permits.add_permits(batch as usize - 1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Context, Waker};

    use tokio::time::advance;

    use super::*;

    fn poll(wait: std::pin::Pin<&mut impl Future<Output = ()>>) -> bool {
        wait.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    async fn exhausted() -> Pacer {
        let pacer = Pacer::default();
        for _ in 0..BATCH_MIN {
            pacer.wait().await;
        }
        pacer
    }

    #[tokio::test(start_paused = true)]
    async fn connections_below_the_minimum_rate_never_wait() {
        let pacer = Pacer::default();
        for _ in 0..10 * BATCH_MIN {
            assert!(poll(pin!(pacer.wait())));
            advance(INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn batch_grows_with_the_time_that_other_tasks_take() {
        let pacer = exhausted().await;
        let mut first = pin!(pacer.wait());
        assert!(!poll(first.as_mut()));
        advance(INTERVAL * 1_000).await;
        assert!(poll(first));
        assert_eq!(pacer.permits.available_permits(), 999);
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_continue_in_order_after_the_first_is_cancelled() {
        let (pacer, order) = (Arc::new(exhausted().await), Arc::new(Mutex::new(Vec::new())));
        let mut first = Box::pin(pacer.wait());
        assert!(!poll(first.as_mut()));
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..100 {
            let (pacer, order) = (Arc::clone(&pacer), Arc::clone(&order));
            tasks.spawn(async move {
                pacer.wait().await;
                order.lock().await.push(number);
            });
        }
        advance(Duration::ZERO).await;
        assert!(order.lock().await.is_empty());
        drop(first);
        tasks.join_all().await;
        assert_eq!(*order.lock().await, Vec::from_iter(0..100));
    }
}
