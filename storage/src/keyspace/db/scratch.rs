//! The budget for working memory: temporary data and replies, which `maxmemory` does not count.
//!
//! A committed entry that exhausts memory would stop every replica, and again at each replay. So a
//! command's cost is estimated before it runs. Estimates and budget depend on replicated state
//! alone; changing a number that applies to writes needs a new feature level.

use std::borrow::Cow;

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

/// Working memory used by the writes of one entry. Reads do not count: followers skip them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) data_before: u64,
    pub(crate) replies: usize,
}

/// Weighs a reply. Unlike [`Reply::bytes`], the result is the same in every build.
pub(crate) fn weight(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Array(items) | Reply::Set(items) => items.iter().map(|one| PART + weight(one)).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            pairs.iter().map(|(key, value)| 2 * PART + weight(key) + weight(value)).sum()
        }
        _ => 0,
    }
}
