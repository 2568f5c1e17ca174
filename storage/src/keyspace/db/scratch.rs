//! The budget for working memory: temporary data and replies, which `maxmemory` does not count.
//!
//! A committed entry that exhausts memory would stop every replica, and again at each replay. So a
//! command's cost is estimated before it runs. Estimates and budget depend on replicated state
//! alone; changing a number that applies to writes needs a new feature level.

use std::borrow::Cow;

use bytes::Bytes;

use crate::keyspace::primitives::reply::Reply;

/// The reply to a command that exceeds the budget.
pub const NO_WORKING_MEMORY: Reply = Reply::Error(Cow::Borrowed(
    b"OOM command needs more working memory than 'maxmemory' allows; \
      process fewer elements at once, or raise maxmemory",
));

/// The smallest budget.
const BUDGET_MIN: u64 = 64 << 20;
/// A command may use this much even when the budget is spent.
pub(crate) const ALWAYS_ALLOWED: usize = 4 << 10;

/// One part of a reply. Its bytes are shared with the stored value.
pub(crate) const PART: usize = 40;
/// Strings up to this length are copied into a reply. Sharing a longer one takes no more.
const COPIED_BYTES: usize = 64;
/// One part of a reply that holds a key or a string value.
pub(crate) const COPIED_PART: usize = PART + COPIED_BYTES;
/// An element in the vectors that sort it.
pub(crate) const SORTED: usize = 112;

/// Returns the budget of one log entry on nodes that can hold `capacity` bytes of data.
pub(crate) fn budget(capacity: u64) -> usize {
    usize::try_from(capacity.max(BUDGET_MIN)).unwrap_or(usize::MAX)
}

/// Refuses a cost above the budget.
pub(crate) fn check(cost: usize, budget: usize) -> Result<(), Reply> {
    if cost > budget { Err(NO_WORKING_MEMORY) } else { Ok(()) }
}

/// Returns the reply to a read that needs `cost` bytes when `limit` are available.
pub(crate) fn read_too_large(cost: usize, limit: usize) -> Reply {
    Reply::error(format!(
        "OOM command needs more working memory ({cost} bytes) than the limit leaves it ({limit} \
         bytes; grows with --node-memory); read fewer elements at once, with SCAN, HSCAN, SSCAN, \
         ZSCAN, COUNT or a range"
    ))
}

/// Returns the working memory of a reply's part with a key or a string value of this length.
pub(crate) fn copied(length: usize) -> usize {
    PART + length.next_multiple_of(8).min(COPIED_BYTES)
}

/// Working memory used by one entry. Its writes never depend on its reads, which followers skip.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) data_before: u64,
    /// The weight of the replies to writes.
    pub(crate) replies: usize,
    /// The bytes that the next read may use, if they are limited.
    pub(crate) read_bytes_left: Option<usize>,
}

/// Weighs a reply. Unlike [`Reply::bytes`], the result is the same in every build.
pub(crate) fn weight(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Array(items) | Reply::Set(items) => items.iter().map(|one| PART + weight(one)).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            pairs.iter().map(|(key, value)| 2 * PART + weight(key) + weight(value)).sum()
        }
        // These weigh as much as the tagged pair that `reply_codec` encodes.
        Reply::Status(text) | Reply::BigNumber(text) | Reply::ReadReport(text) => {
            2 * PART + text.len()
        }
        Reply::Formatted(format, text) => 2 * PART + format.len() + text.len(),
        Reply::Boolean(_) => 2 * PART,
        Reply::ByProtocol(shapes) => 4 * PART + shapes.iter().map(weight).sum::<usize>(),
        _ => 0,
    }
}

/// Estimates the memory that a reply holds, in the same way on every replica. Short strings count
/// as copies.
pub(crate) fn held(reply: &Reply) -> usize {
    held_with(reply, &|_, length| if length <= COPIED_BYTES { length } else { 0 })
}

/// Estimates the memory that dropping some replies would free.
pub(crate) fn owned(replies: &[Reply]) -> usize {
    let string = |bytes: &Bytes, length| if bytes.is_unique() { length } else { 0 };
    replies.iter().map(|reply| held_with(reply, &string)).sum()
}

/// Samples long arrays, so that the time does not grow with their length. `string` gives the cost
/// of a string from its buffer and its encoded length.
fn held_with(reply: &Reply, string: &impl Fn(&Bytes, usize) -> usize) -> usize {
    fn sampled<T>(items: &[T], cost: impl Fn(&T) -> usize) -> usize {
        const SAMPLES: usize = 32;
        let sample = items.iter().step_by(items.len() / SAMPLES + 1);
        let count = sample.len().max(1);
        (sample.map(cost).sum::<usize>() / count).saturating_mul(items.len())
    }
    let part = |reply: &Reply| PART + held_with(reply, string);
    match reply {
        Reply::Bulk(bytes) => string(bytes, bytes.len()),
        Reply::Array(items) | Reply::Set(items) => sampled(items, part),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            sampled(pairs, |(key, value)| part(key) + part(value))
        }
        // These count as the tagged pair that `reply_codec` encodes.
        Reply::Status(text) | Reply::BigNumber(text) | Reply::ReadReport(text) => {
            2 * PART + string(text, text.len())
        }
        Reply::Formatted(format, text) => 2 * PART + string(text, format.len() + text.len()),
        Reply::Boolean(_) => 2 * PART,
        Reply::ByProtocol(shapes) => 2 * PART + sampled(&shapes[..], part),
        Reply::Encoded(encoded) => encoded.bytes.capacity() + part(&encoded.rest),
        _ => 0,
    }
}
