//! Tracking messages: their encoding, and the queue of each connection.
//!
//! Senders never wait for a slow connection, so the queue is bounded. On overflow its contents are
//! replaced by one message that invalidates the client's whole cache.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::BytesMut;

use crate::resp::codec::encode::{self, Protocol};

/// The most bytes that wait for one connection.
pub(super) const WAITING_BYTES_MAX: usize = 256 << 10;

/// The pushes that wait for one connection, encoded.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    is_any: AtomicBool,
    waiting: Mutex<(BytesMut, Protocol)>,
}

impl Pushes {
    /// Queues a RESP3 push for a client that uses `protocol`.
    pub(crate) fn add(&self, message: &[u8], protocol: Protocol) {
        let (waiting, encoding) = &mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let has_switched = std::mem::replace(encoding, protocol) != protocol && !waiting.is_empty();
        if has_switched || waiting.len() + message.len() > WAITING_BYTES_MAX {
            waiting.clear();
            translate(&everything(), protocol, waiting);
        } else {
            translate(message, protocol, waiting);
        }
        self.is_any.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Acquire)
    }

    /// Takes the queued messages.
    #[cold]
    pub(crate) fn take(&self, protocol: Protocol) -> BytesMut {
        let (waiting, encoding) = &mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_any.store(false, Ordering::Release);
        if *encoding != protocol {
            waiting.clear();
            translate(&everything(), protocol, waiting);
        }
        std::mem::take(waiting)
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
