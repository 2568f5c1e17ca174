//! Tracking messages: their encoding, and the queue of each connection.
//!
//! Senders never wait for a slow connection, so the queue is bounded. A client that tracks single
//! keys can get one message for each of them at once, so its queue may borrow from a [`Pool`].

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::BytesMut;

use crate::resp::codec::encode::{self, Protocol};

/// The most bytes that wait in one queue, unless it borrows.
const OWN_BYTES_MAX: usize = 256 << 10;
/// The most bytes that all queues together may borrow.
const POOL_BYTES_MAX: usize = 64 << 20;

/// The bytes that the queues of a server have borrowed.
pub(crate) type Pool = Arc<AtomicUsize>;

/// The size of one queue. Returns the borrowed bytes when it is dropped.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    bytes: usize,
    borrowed: Option<(Pool, usize)>,
}

impl Allowance {
    /// Counts a message, if it fits.
    pub(super) fn try_add(&mut self, bytes: usize, pool: Option<&Pool>) -> bool {
        if self.bytes + bytes <= OWN_BYTES_MAX {
            self.bytes += bytes;
            return true;
        }
        let Some(pool) = pool else { return false };
        let add = |used| Some(used + bytes).filter(|used| *used <= POOL_BYTES_MAX);
        let fits = pool.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if fits {
            self.borrowed.get_or_insert_with(|| (Arc::clone(pool), 0)).1 += bytes;
        }
        fits
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        if let Some((pool, bytes)) = &self.borrowed {
            pool.fetch_sub(*bytes, Ordering::Relaxed);
        }
    }
}

/// The pushes that wait for one connection.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    is_any: AtomicBool,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    encoded: BytesMut,
    protocol: Protocol,
    allowance: Allowance,
}

impl Queue {
    /// Changes the protocol. Waiting messages are replaced by one that invalidates all keys.
    fn switch_to(&mut self, protocol: Protocol) {
        if std::mem::replace(&mut self.protocol, protocol) != protocol && !self.encoded.is_empty() {
            self.encoded.clear();
            translate(&everything(), protocol, &mut self.encoded);
        }
    }
}

impl Pushes {
    /// Queues a RESP3 push for a client that uses `protocol`. If it does not fit, drops all
    /// messages and returns false.
    pub(crate) fn add(&self, message: &[u8], protocol: Protocol, pool: Option<&Pool>) -> bool {
        let queue = &mut *self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.switch_to(protocol);
        if !queue.allowance.try_add(message.len(), pool) {
            *queue = Queue::default();
            return false;
        }
        translate(message, protocol, &mut queue.encoded);
        self.is_any.store(true, Ordering::Release);
        true
    }

    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Acquire)
    }

    /// Takes the queued messages.
    #[cold]
    pub(crate) fn take(&self, protocol: Protocol) -> BytesMut {
        let queue = &mut *self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_any.store(false, Ordering::Release);
        queue.switch_to(protocol);
        std::mem::take(queue).encoded
    }
}

/// Appends a RESP3 push in the given protocol. RESP2 has only invalidations, as pub/sub messages.
fn translate(message: &[u8], protocol: Protocol, out: &mut BytesMut) {
    if protocol == Protocol::Resp3 {
        out.extend_from_slice(message);
    } else if let Some(keys) = message.strip_prefix(&head(b"invalidate")[..]) {
        encode::length(b'*', 3, out);
        encode::bulk(b"message", out);
        encode::bulk(b"__redis__:invalidate", out);
        out.extend_from_slice(if keys == b"_\r\n" { b"$-1\r\n" } else { keys });
    }
}

/// Returns the invalidation message for these keys.
pub(crate) fn invalidate<'a>(keys: impl ExactSizeIterator<Item = &'a [u8]>) -> BytesMut {
    let mut out = head(b"invalidate");
    encode::length(b'*', keys.len(), &mut out);
    for key in keys {
        encode::bulk(key, &mut out);
    }
    out
}

/// Returns the invalidation message for all keys.
pub(crate) fn everything() -> BytesMut {
    let mut out = head(b"invalidate");
    out.extend_from_slice(b"_\r\n");
    out
}

/// Returns the message that the redirect target has disconnected.
pub(crate) fn redirect_broken(id: u64) -> BytesMut {
    let mut out = head(b"tracking-redir-broken");
    encode::number(b':', i64::try_from(id).unwrap_or(i64::MAX), &mut out);
    out
}

fn head(kind: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    encode::length(b'>', 2, &mut out);
    encode::bulk(kind, &mut out);
    out
}
