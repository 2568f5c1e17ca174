//! Rate limit on failed logins, per source address and user.
//!
//! Once the limit is reached, every attempt is delayed, also one with the right password.
//! Otherwise the delay itself would tell that a guess is wrong, and a client could move on at once.
//! A wrong password that was tried just before is no new guess. It has a limit of its own, so that
//! clients with an outdated password do not lock out the others.
//!
//! A proxy names the address of its client, and anybody can claim to be a proxy. So a named address
//! has other limiters than the same address on a socket, and all that one proxy names share a
//! further, higher limit.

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
/// The clients of one proxy may fail this many times as often as one client.
const CLIENTS_PER_PROXY: u32 = 4;
/// An attempt that would wait longer is refused.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Sources are hashed to this many limiters, which bounds the memory.
const BUCKETS: u64 = 1 << 14;
/// How many wrong passwords a limiter remembers.
const REMEMBERED: usize = 4;

/// The address of a client, and that of the proxy that has named it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source {
    pub(crate) client: Option<IpAddr>,
    pub(crate) proxy: Option<IpAddr>,
}

/// The limiter of one source and user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Bucket(u64, Scope);

/// The kind of a source. Sources of different kinds never share a limiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    Socket,
    NamedClient,
    WholeProxy,
}

/// An attempt that is refused without looking at its password.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooManyAttempts;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Admission {
    pub(crate) wait: Duration,
    /// Each limiter that has counted it as a failure, and whether as a repeated one.
    charged: Vec<(Bucket, bool)>,
}

#[derive(Debug)]
struct Limiter {
    /// The rates of new and of repeated failures.
    rates: [RateLimiter; 2],
    /// Keyed hashes of the last wrong credentials.
    recent: [u64; REMEMBERED],
}

impl Limiter {
    fn new(Bucket(_, scope): &Bucket) -> Self {
        let clients = if *scope == Scope::WholeProxy { CLIENTS_PER_PROXY } else { 1 };
        let rate = |()| RateLimiter::new(clients * FAILURES_PER_SECOND, clients * FAILURES_AT_ONCE);
        Self { rates: [(); 2].map(rate), recent: [0; REMEMBERED] }
    }

    /// `wrong` is the hash of wrong credentials.
    fn is_repeated(&self, wrong: Option<u64>) -> bool {
        wrong.is_some_and(|wrong| self.recent.contains(&wrong))
    }

    fn refuses(&self, wrong: Option<u64>, now: Instant) -> bool {
        let rate = &self.rates[usize::from(self.is_repeated(wrong))];
        rate.wait(now).is_some_and(|wait| wait >= WAIT_MAX)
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
    /// Admits an attempt. `user` is `None` for every name that does not exist. `wrong` has the user
    /// and the password if they are wrong.
    pub(crate) fn admit(
        &self,
        Source { client, proxy }: Source,
        user: Option<&[u8]>,
        wrong: Option<(&[u8], &Hash)>,
    ) -> Result<Admission, TooManyAttempts> {
        // One IPv6 host usually has a whole /64.
        let network = |source: IpAddr| match source.to_canonical() {
            IpAddr::V4(address) => (4, address.to_bits().into()),
            IpAddr::V6(address) => (6, address.to_bits() >> 64),
        };
        let bucket = |client: Option<IpAddr>, scope| {
            let key = (client.map(network), proxy.map(network), user);
            Bucket(self.hasher.hash_one(key) % BUCKETS, scope)
        };
        let own: &[Bucket] = match proxy {
            None => &[bucket(client, Scope::Socket)],
            Some(_) => &[bucket(client, Scope::NamedClient), bucket(None, Scope::WholeProxy)],
        };
        let wrong = wrong.map(|(user, hash)| self.hasher.hash_one((user, hash.to_hex())));
        let (mut buckets, now) = (lock(&self.buckets), Instant::now());
        // A refused attempt charges no limiter, or one proxy could fill those of all addresses.
        if own.iter().filter_map(|it| buckets.get(it)).any(|it| it.refuses(wrong, now)) {
            return Err(TooManyAttempts);
        }
        let mut admission = Admission::default();
        for &bucket in own {
            if wrong.is_none() && !buckets.contains_key(&bucket) {
                continue;
            }
            let limiter = buckets.entry(bucket).or_insert_with_key(Limiter::new);
            let is_repeated = limiter.is_repeated(wrong);
            if let Some(new) = wrong.filter(|_| !is_repeated) {
                limiter.recent.rotate_right(1);
                limiter.recent[0] = new;
            }
            let rate = &mut limiter.rates[usize::from(is_repeated)];
            let wait = rate.record(wrong.is_some().into(), now).unwrap_or_default();
            admission.wait = admission.wait.max(wait);
            admission.charged.extend(wrong.map(|_| (bucket, is_repeated)));
        }
        Ok(admission)
    }

    /// Refunds the charge for an attempt that has succeeded after all.
    pub(crate) fn refund(&self, admission: Admission) {
        for (bucket, is_repeated) in admission.charged {
            if let Some(limiter) = lock(&self.buckets).get_mut(&bucket) {
                limiter.rates[usize::from(is_repeated)].refund(1);
            }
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

    /// Tries the right password or a wrong one. An empty address is none.
    fn log_in(
        throttle: &Throttle,
        [client, proxy]: [&str; 2],
        wrong: Option<u8>,
    ) -> Result<Duration, TooManyAttempts> {
        let source = Source { client: client.parse().ok(), proxy: proxy.parse().ok() };
        let hash = wrong.map(|guess| Hash::of(&[guess]));
        let wrong = hash.as_ref().map(|hash| (&b"app"[..], hash));
        throttle.admit(source, Some(b"app"), wrong).map(|it| it.wait)
    }

    #[tokio::test(start_paused = true)]
    async fn clients_of_a_proxy_have_their_own_limits_within_a_common_one() {
        let (throttle, proxy) = (Throttle::default(), "10.0.0.9");
        let guesses = (0..100).map(|guess| log_in(&throttle, ["10.0.0.1", proxy], Some(guess)));
        assert_eq!(guesses.flatten().count(), 30);
        // The limiters are hashed, so one of these may share the guesser's.
        let others = [["10.0.0.2", proxy], ["10.0.0.1", ""], ["10.0.0.1", "10.0.0.8"]];
        let served = others.iter().filter(|it| log_in(&throttle, **it, None) == Ok(Duration::ZERO));
        assert!(served.count() >= 2);
        let guess = |guess| log_in(&throttle, [&format!("10.0.1.{guess}"), proxy], Some(guess));
        assert_eq!((0..=255).flat_map(guess).count(), 90, "new addresses gain no more");
        assert!(lock(&throttle.buckets).len() <= 92, "a refused attempt charges nobody");
    }

    #[tokio::test(start_paused = true)]
    async fn failures_are_delayed_then_refused_until_they_stop() {
        let throttle = Throttle::default();
        // All addresses of one /64 share a limiter.
        let attempt = |wrong: Option<u8>| {
            log_in(&throttle, [&format!("2001:db8::{}", wrong.unwrap_or(0)), ""], wrong)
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
