//! Clocks: the wall clock for key expiry, and a monotonic clock for leases.

use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_storage::platform;

/// Returns the wall clock in milliseconds since 1970. Safety never depends on it.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the monotonic clock in microseconds. Unlike `Instant`, it counts the time that the
/// machine slept, during which other nodes' leases and timeouts ran on.
pub(crate) fn now_us() -> u64 {
    u64::try_from(platform::process().monotonic_time().as_micros()).unwrap_or(u64::MAX)
}
