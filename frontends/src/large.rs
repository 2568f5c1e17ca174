//! What is large, and must not hold up the others: to copy hundreds of megabytes, or to free
//! millions of replies, takes longer than a node may be silent.

use std::vec;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Pieces;
use tokio::runtime::Handle;

/// Room for all that is announced is made when this part of it has come.
const PART: usize = 4;

/// So many parts of replies are freed in less than a millisecond.
pub(crate) const FREED_AT_ONCE: usize = 4 << 10;

/// How many arguments or keys of one request are processed before other tasks may run.
pub(crate) const ITEMS_AT_ONCE: usize = 4 << 10;

/// Replies that nobody may live to read. What is left of many is freed away from the loop: a client
/// that has asked for millions and goes must not cost the node its leadership.
#[derive(Debug, Default)]
pub(crate) struct Replies(vec::IntoIter<Reply>);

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
        if are_many(self.0.as_slice()) {
            free(std::mem::take(&mut self.0));
        }
    }
}

/// Returns whether replies are better freed by [`free`].
pub(crate) fn are_many<'a>(replies: impl IntoIterator<Item = &'a Reply>) -> bool {
    Reply::are_beyond(replies, FREED_AT_ONCE)
}

/// Frees something away from the loop, if there is one.
pub(crate) fn free(large: impl Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn_blocking(move || drop(large));
    }
}

/// Returns for how many more bytes there is to be room when so many have `arrived`, and so many are
/// known to be `missing`; zero, if that is to be decided by what else is known.
///
/// To make room is to copy what is there, which is not to be done at each doubling. But room counts
/// as held, and to announce much is cheap: a part of it has to be there.
pub(crate) fn room(arrived: usize, missing: usize) -> usize {
    if missing / PART <= arrived { missing } else { 0 }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Nobody gets more than five times what was sent, and what comes piece by piece is moved when
    /// a part is there, and never again.
    #[test]
    fn room_is_made_for_what_has_begun_to_come() {
        assert_eq!(room(0, 512 << 20), 0);
        assert_eq!(room((128 << 20) - 1, 512 << 20), 0);
        assert_eq!(room(128 << 20, 512 << 20), 512 << 20);
        assert_eq!((room(0, 3), room(100, 0)), (3, 0));
    }
}
