//! Waits for a condition, with a timeout.

use std::time::{Duration, Instant};

use super::TIMEOUT;

/// Waits until `probe` returns something, and fails with `what` when it takes too long.
pub fn wait_for<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    wait_within(TIMEOUT, what, probe)
}

/// Like [`wait_for`], with another timeout.
pub fn wait_within<T>(timeout: Duration, what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Like [`wait_for`], for a condition without a value.
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(()));
}
