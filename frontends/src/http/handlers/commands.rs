//! Keyspace adapter: decodes the replies to the batches of HTTP requests.

use bytes::Bytes;
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::{Reply, http};
use raftkv_storage::types::Index;

use crate::http::idempotency;
use crate::http::message::error::Failure;

/// Keys in order.
#[derive(Debug)]
pub(super) struct Listed {
    /// Keys with their values.
    pub(super) items: Vec<http::Found>,
    /// The key that follows, if one does.
    pub(super) next: Option<Bytes>,
    /// The index of the last entry that the page reflects.
    pub(super) revision: Index,
}

/// Returns the version that was written.
pub(super) fn read_put(replies: &[Reply]) -> Result<Index, Failure> {
    match http::written(one(replies)?) {
        Some(http::Outcome::Done(Some(version))) => Ok(version),
        other => refused(other),
    }
}

/// Decodes the reply to a read of one key.
pub(super) fn read_get(replies: &[Reply]) -> Result<Option<http::Found>, Failure> {
    http::found(one(replies)?).ok_or(UNEXPECTED_REPLY)
}

/// Returns whether there was anything to delete.
pub(super) fn read_delete(replies: &[Reply]) -> Result<bool, Failure> {
    match http::deleted(one(replies)?) {
        Some(http::Outcome::Done(version)) => Ok(version.is_some()),
        other => refused(other),
    }
}

/// Returns the keys of a page.
pub(super) fn read_list(replies: &[Reply]) -> Result<Listed, Failure> {
    let reply = one(replies)?;
    let ((items, next), revision) =
        http::listed(reply).zip(http::revision(reply)).ok_or(UNEXPECTED_REPLY)?;
    Ok(Listed { items, next, revision })
}

pub(super) const UNEXPECTED_REPLY: Failure = Failure::Internal("unexpected reply from the store");

/// Returns the reply to the one command of a batch.
pub(super) fn one(replies: &[Reply]) -> Result<&Reply, Failure> {
    idempotency::check(replies)?;
    match replies {
        [reply] if *reply == OUT_OF_MEMORY => Err(Failure::OutOfMemory),
        [reply] => Ok(reply),
        _ => Err(UNEXPECTED_REPLY),
    }
}

/// Returns why a write was not done.
fn refused<T>(outcome: Option<http::Outcome>) -> Result<T, Failure> {
    match outcome {
        Some(http::Outcome::Precondition(version)) => Err(Failure::Precondition(version)),
        Some(http::Outcome::WrongType) => Err(Failure::WrongType),
        Some(http::Outcome::InvalidTtl) => {
            Err(Failure::Invalid("invalid_body", "ttl_ms overflows the expiry timestamp".into()))
        }
        Some(http::Outcome::Done(_)) | None => Err(UNEXPECTED_REPLY),
    }
}
