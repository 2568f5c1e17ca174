//! The limits on clients that CONFIG SET changes: `proto-max-bulk-len`,
//! `client-query-buffer-limit` and the idle `timeout`.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::registry::Registry;
use crate::resp::options::Options;

/// The limits in force on this node.
#[derive(Debug)]
pub(crate) struct ClientLimits {
    bulk_bytes: AtomicUsize,
    request_bytes: AtomicUsize,
    /// Zero means no timeout.
    timeout_seconds: watch::Sender<usize>,
}

impl ClientLimits {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            bulk_bytes: options.max_bulk_bytes.into(),
            request_bytes: options.max_request_bytes.into(),
            timeout_seconds: watch::Sender::new(0),
        }
    }

    pub(crate) fn bulk_bytes(&self) -> usize {
        self.bulk_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn request_bytes(&self) -> usize {
        self.request_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_bulk_bytes(&self, bytes: usize) {
        self.bulk_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_request_bytes(&self, bytes: usize) {
        self.request_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_timeout_seconds(&self, seconds: usize) {
        self.timeout_seconds.send_replace(seconds);
    }

    /// Closes the clients that exceed the timeout, once a second. As in Redis, subscribers,
    /// monitors and clients that wait for a reply are exempt.
    pub(crate) async fn close_idle_clients(&self, clients: &Registry) {
        let mut timeout = self.timeout_seconds.subscribe();
        while timeout.wait_for(|seconds| *seconds > 0).await.is_ok() {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let limit = *timeout.borrow();
            for client in clients.all() {
                if limit > 0 && client.idle.tick().is_some_and(|seconds| seconds > limit) {
                    let info = client.info();
                    if !info.is_subscribed() && !info.is_monitor {
                        client.dismiss();
                        client.kill();
                    }
                }
            }
        }
    }
}

/// Counts the seconds for which a connection has waited for input. It reads no clock.
#[derive(Debug, Default)]
pub(crate) struct IdleTime(
    /// Zero while the connection is busy; otherwise one more than the ticks so far.
    AtomicU32,
);

impl IdleTime {
    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.0.store(is_waiting.into(), Ordering::Relaxed);
    }

    /// Counts a second, and returns the total if the connection is waiting.
    fn tick(&self) -> Option<usize> {
        let next = |ticks: u32| (ticks > 0).then(|| ticks.saturating_add(1));
        Some(self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next).ok()? as usize)
    }
}
