//! Rate limit on failed logins, per source address and user.
//!
//! Once the limit is reached, every attempt is delayed, also one with the right password.
//! Otherwise the delay itself would tell that a guess is wrong, and a client could move on at once.
//! A wrong password that was tried just before is no new guess. It has a limit of its own, so that
//! clients with an outdated password do not lock out the others.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raftkv_storage::keyspace::acl::Hash;
use raftkv_support::rate_limit::RateLimiter;
use tokio::time::Instant;

const FAILURES_PER_SECOND: u32 = 10;
const FAILURES_AT_ONCE: u32 = 10;
/// An attempt that would wait longer is refused.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Sources are hashed to this many limiters, which bounds the memory.
const BUCKETS: u64 = 1 << 14;
/// How many wrong passwords a limiter remembers.
const REMEMBERED: usize = 4;

/// The limiter of one source and user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Bucket(u64);

/// An attempt that is refused without looking at its password.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooManyAttempts;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Admission {
    pub(crate) wait: Duration,
    /// The limiter that has counted it as a failure, and whether as a repeated one.
    charged: Option<(Bucket, bool)>,
}

#[derive(Debug)]
struct Limiter {
    /// The rates of new and of repeated failures.
    rates: [RateLimiter; 2],
    /// Keyed hashes of the last wrong credentials.
    recent: [u64; REMEMBERED],
}

impl Default for Limiter {
    fn default() -> Self {
        let rates = [(); 2].map(|()| RateLimiter::new(FAILURES_PER_SECOND, FAILURES_AT_ONCE));
        Self { rates, recent: [0; REMEMBERED] }
    }
}

#[derive(Debug)]
pub(crate) struct Throttle {
    hasher: RandomState,
    buckets: Mutex<HashMap<Bucket, Limiter>>,
    warnings: Mutex<RateLimiter>,
}

impl Default for Throttle {
    fn default() -> Self {
        let warnings = Mutex::new(RateLimiter::new(1, 10));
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

    /// Admits an attempt. `wrong` has its user and password if they are wrong.
    pub(crate) fn admit(
        &self,
        bucket: Bucket,
        wrong: Option<(&[u8], &Hash)>,
    ) -> Result<Admission, TooManyAttempts> {
        let mut buckets = lock(&self.buckets);
        if wrong.is_none() && !buckets.contains_key(&bucket) {
            return Ok(Admission { wait: Duration::ZERO, charged: None });
        }
        let (Limiter { rates, recent }, now) = (buckets.entry(bucket).or_default(), Instant::now());
        let wrong = wrong.map(|(user, hash)| self.hasher.hash_one((user, hash.to_hex())));
        let is_repeated = wrong.is_some_and(|wrong| recent.contains(&wrong));
        let rate = &mut rates[usize::from(is_repeated)];
        if rate.wait(now).is_some_and(|wait| wait >= WAIT_MAX) {
            return Err(TooManyAttempts);
        }
        if let Some(new) = wrong.filter(|_| !is_repeated) {
            recent.rotate_right(1);
            recent[0] = new;
        }
        let wait = rate.record(wrong.is_some().into(), now).unwrap_or_default();
        Ok(Admission { wait, charged: wrong.map(|_| (bucket, is_repeated)) })
    }

    /// Refunds the charge for an attempt that has succeeded after all.
    pub(crate) fn refund(&self, admission: Admission) {
        if let Some((bucket, is_repeated)) = admission.charged {
            lock(&self.buckets).entry(bucket).or_default().rates[usize::from(is_repeated)]
                .refund(1);
        }
    }

    /// Returns whether another failure may be logged.
    pub(crate) fn may_warn(&self) -> bool {
        let (mut limiter, now) = (lock(&self.warnings), Instant::now());
        limiter.wait(now).is_none().then(|| limiter.record(1, now)).is_some()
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
        let attempt = |wrong: Option<u8>| {
            let hash = wrong.map(|guess| Hash::of(&[guess]));
            throttle.admit(host, hash.as_ref().map(|hash| (&b"app"[..], hash))).map(|it| it.wait)
        };
        let waits: Vec<_> = (0..31).map(|guess| attempt(Some(guess))).collect();
        assert_eq!(waits[9..11], [Ok(Duration::ZERO), Ok(Duration::from_millis(100))]);
        assert_eq!(waits[29..], [Ok(WAIT_MAX), Err(TooManyAttempts)]);
        assert_eq!(attempt(None), Err(TooManyAttempts), "a right guess looks like a wrong one");
        tokio::time::advance(WAIT_MAX / 2).await;
        assert_eq!([attempt(None), attempt(None)], [Ok(WAIT_MAX / 2), Ok(WAIT_MAX / 2)]);
        tokio::time::advance(WAIT_MAX / 2).await;
        assert!((0..40).any(|_| attempt(Some(29)) == Err(TooManyAttempts)));
        assert_eq!(attempt(None), Ok(Duration::ZERO));
    }
}
