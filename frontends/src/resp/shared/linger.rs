//! Limits of the lingering close.
//!
//! Closing a socket with unread input resets the connection, and a client that is still sending
//! would never see its last replies. So its input is discarded first, within a server-wide rate
//! limit.

use parking_lot::Mutex;
use raftkv_support::rate_limit::RateLimiter;
use tokio::time::{Duration, Instant};

/// How much input is discarded, over all clients.
#[derive(Debug)]
pub(crate) struct LingerLimits {
    pub(crate) malformed: Allowance,
    /// Covers the largest argument that Redis accepts.
    pub(crate) oversized: Allowance,
    /// For a connection that the node closes although the client has done nothing wrong.
    pub(crate) stopping: Allowance,
}

impl Default for LingerLimits {
    fn default() -> Self {
        let allowance = |bytes_per_second, burst_bytes, milliseconds| Allowance {
            limiter: Mutex::new(RateLimiter::new(bytes_per_second, burst_bytes)),
            time: Duration::from_millis(milliseconds),
        };
        Self {
            malformed: allowance(4 << 20, 16 << 20, 1_000),
            oversized: allowance(32 << 20, 512 << 20, 30_000),
            stopping: allowance(32 << 20, 64 << 20, 100),
        }
    }
}

/// A shared rate limit on discarded bytes, and how long one connection may linger.
#[derive(Debug)]
pub(crate) struct Allowance {
    limiter: Mutex<RateLimiter>,
    time: Duration,
}

impl Allowance {
    pub(crate) fn time(&self) -> Duration {
        self.time
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.limiter.lock().wait(Instant::now()).is_some()
    }

    pub(crate) fn spend(&self, bytes: usize) {
        let _ =
            self.limiter.lock().record(u32::try_from(bytes).unwrap_or(u32::MAX), Instant::now());
    }
}
