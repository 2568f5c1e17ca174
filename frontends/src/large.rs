//! Helpers that keep large copies and drops from blocking the event loop.
//!
//! Copying hundreds of megabytes or freeing millions of replies can outlast an election timeout. So
//! copies yield between chunks, and drops are offloaded to a worker thread.

use std::vec;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Pieces;
use raftkv_support::contain;
use tokio::runtime::Handle;

/// A declared length is reserved once the missing bytes are at most this multiple of those
/// received.
const RESERVE_RATIO: usize = 4;

/// This many reply elements can be freed in less than a millisecond.
pub(crate) const FREED_AT_ONCE: usize = 4 << 10;

/// How many arguments or keys of one request are processed before other tasks may run.
pub(crate) const ITEMS_AT_ONCE: usize = 4 << 10;

/// An iterator over replies that frees a large remainder on a worker thread. A client that requests
/// millions of elements and disconnects must not cost the node its leadership.
#[derive(Debug, Default)]
pub(crate) struct Replies(vec::IntoIter<Reply>);

impl Replies {
    pub(crate) fn as_slice(&self) -> &[Reply] {
        self.0.as_slice()
    }
}

impl From<Vec<Reply>> for Replies {
    fn from(replies: Vec<Reply>) -> Self {
        Self(replies.into_iter())
    }
}

impl Iterator for Replies {
    type Item = Reply;

    fn next(&mut self) -> Option<Reply> {
        self.0.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl ExactSizeIterator for Replies {}

impl Drop for Replies {
    fn drop(&mut self) {
        if self.0.len() > 0 && are_many(self.0.as_slice()) {
            free(std::mem::take(&mut self.0));
        }
    }
}

/// Returns whether replies are better freed by [`free`].
pub(crate) fn are_many<'a>(replies: impl IntoIterator<Item = &'a Reply>) -> bool {
    Reply::exceed_parts(replies, FREED_AT_ONCE)
}

/// Drops a value on a worker thread, or in place outside a runtime.
pub(crate) fn free(large: impl Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn_blocking(move || drop(large));
    }
}

/// Runs work in place, or on a worker thread if it is large. Returns `None` if that thread fails.
pub(crate) async fn offload_if<T: Send + 'static>(
    is_large: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if is_large { contain::on_worker("large reply", work).await } else { Some(work()) }
}

/// Returns how many bytes to reserve for a value of declared length: all that are `missing`, or
/// zero if too few have `arrived`.
///
/// One reservation avoids a copy at each doubling. But capacity counts against memory limits and
/// declaring a length is free, so the client must first send part of the data.
pub(crate) fn bytes_to_reserve(arrived: usize, missing: usize) -> usize {
    if missing / RESERVE_RATIO <= arrived { missing } else { 0 }
}

/// As [`Vec::reserve_exact`], but yields while it moves a large buffer.
pub(crate) async fn grow(buffer: &mut Vec<u8>, additional: usize) {
    if buffer.len() <= Pieces::BYTES {
        return buffer.reserve_exact(additional);
    }
    let mut grown = Vec::with_capacity(buffer.len() + additional);
    for piece in buffer.chunks(Pieces::BYTES) {
        grown.extend_from_slice(piece);
        tokio::task::yield_now().await;
    }
    *buffer = grown;
}

/// Copies the arguments of a command into a batch, yielding between pieces.
pub(crate) async fn push(pieces: Pieces<'_>) {
    for () in pieces {
        tokio::task::yield_now().await;
    }
}

/// Drops a reply, on a worker thread if it is large.
pub(crate) fn discard(reply: Reply) {
    if are_many([&reply]) {
        free(reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client never gets more than five times the memory that it has sent.
    #[test]
    fn declared_length_is_reserved_only_after_part_has_arrived() {
        assert_eq!(bytes_to_reserve(0, 512 << 20), 0);
        assert_eq!(bytes_to_reserve((128 << 20) - 1, 512 << 20), 0);
        assert_eq!(bytes_to_reserve(128 << 20, 512 << 20), 512 << 20);
        assert_eq!((bytes_to_reserve(0, 3), bytes_to_reserve(100, 0)), (3, 0));
    }
}
