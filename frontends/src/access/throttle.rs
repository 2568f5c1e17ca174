//! Rate limit on failed logins, per source address and user.
//!
//! Once the limit is reached, every attempt waits for its turn, also one with the right password.
//! Otherwise the delay itself would tell that a guess is wrong, and a client could move on at once.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::pace::Pace;

const FAILURES_PER_SECOND: u32 = 10;
const FAILURES_AT_ONCE: u32 = 10;
/// An attempt that would wait longer is refused.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Sources are hashed to this many limiters, which bounds the memory.
const BUCKETS: u64 = 1 << 16;

/// The limiter of one source and user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Bucket(u64);

/// An attempt that is refused without looking at its password.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooManyAttempts;

#[derive(Debug)]
pub(crate) struct Throttle {
    hasher: RandomState,
    buckets: Mutex<HashMap<Bucket, Pace>>,
    warnings: Mutex<Pace>,
}

impl Default for Throttle {
    fn default() -> Self {
        let warnings = Mutex::new(Pace::new(1, 10));
        Self { hasher: RandomState::new(), buckets: Mutex::default(), warnings }
    }
}

impl Throttle {
    /// Returns the bucket of an attempt. `user` is `None` for every name that does not exist.
    pub(crate) fn bucket(&self, source: Option<IpAddr>, user: Option<&[u8]>) -> Bucket {
        // One IPv6 host usually has a whole /64.
        let network = source.map(|source| match source.to_canonical() {
            IpAddr::V4(address) => (4, address.to_bits().into()),
            IpAddr::V6(address) => (6, address.to_bits() >> 64),
        });
        Bucket(self.hasher.hash_one((network, user)) % BUCKETS)
    }

    /// Returns whether attempts have to wait.
    pub(crate) fn is_limited(&self, bucket: Bucket) -> bool {
        lock(&self.buckets).get(&bucket).is_some_and(|pace| pace.wait(Instant::now()).is_some())
    }

    /// Counts an attempt as failed, and returns how long it must wait.
    pub(crate) fn charge(&self, bucket: Bucket) -> Result<Duration, TooManyAttempts> {
        let (mut buckets, now) = (lock(&self.buckets), Instant::now());
        let new = || Pace::new(FAILURES_PER_SECOND, FAILURES_AT_ONCE);
        let pace = buckets.entry(bucket).or_insert_with(new);
        if pace.wait(now).is_some_and(|wait| wait >= WAIT_MAX) {
            return Err(TooManyAttempts);
        }
        Ok(pace.note(1, now).unwrap_or_default())
    }

    /// Takes back the charge for an attempt that has succeeded.
    pub(crate) fn refund(&self, bucket: Bucket) {
        lock(&self.buckets).entry(bucket).and_modify(|pace| pace.refund(1));
    }

    /// Returns whether another failure may be logged.
    pub(crate) fn may_warn(&self) -> bool {
        let (mut pace, now) = (lock(&self.warnings), Instant::now());
        pace.wait(now).is_none().then(|| pace.note(1, now)).is_some()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_are_delayed_then_refused_until_they_stop() {
        let throttle = Throttle::default();
        let bucket = |source: &str| throttle.bucket(source.parse().ok(), Some(b"app"));
        let host = bucket("2001:db8::1");
        assert_eq!(host, bucket("2001:db8::2"));
        let waits: Vec<_> = (0..31).map(|_| throttle.charge(host)).collect();
        assert_eq!(waits[9..11], [Ok(Duration::ZERO), Ok(Duration::from_millis(100))]);
        assert_eq!(waits[29..], [Ok(WAIT_MAX), Err(TooManyAttempts)]);
        throttle.refund(host);
        assert_eq!(throttle.charge(host), Ok(WAIT_MAX));
        assert!(throttle.is_limited(host));
        tokio::time::advance(WAIT_MAX).await;
        assert!(!throttle.is_limited(host));
    }
}
