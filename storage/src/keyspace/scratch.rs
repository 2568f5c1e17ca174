//! The budget for working memory: temporary data and replies, which `maxmemory` does not count.
//!
//! A committed entry that exhausts memory would stop every replica, and again at each replay. So a
//! command's cost is estimated before it runs. Estimates and budget depend on replicated state
//! alone; changing a number that applies to writes needs a new feature level.

use std::borrow::Cow;

use super::command::{Spec, at, from};
use super::keys::counted;
use super::memory::Growth;
use super::value::Value;
use super::{ClusterState, Reader, Reply, Writer, number};

/// The reply to a command that exceeds the budget.
pub const NO_WORKING_MEMORY: Reply = Reply::Error(Cow::Borrowed(
    b"OOM command needs more working memory than 'maxmemory' allows; \
      process fewer elements at once, or raise maxmemory",
));

/// The smallest budget.
const BUDGET_MIN: u64 = 64 << 20;
/// A command may use this much even when the budget is spent.
const ALWAYS_ALLOWED: usize = 4 << 10;

/// One part of a reply. Its bytes are shared with the stored value.
pub(super) const PART: usize = 40;
/// An element that is popped from a list or set, and one from a sorted set.
pub(super) const POPPED: usize = 2 * PART;
pub(super) const POPPED_PAIR: usize = 4 * PART;
/// An element in the vectors that sort it.
pub(super) const SORTED: usize = 112;

/// Estimates the working memory of a call, in bytes. `None` if the call is invalid or finds no key.
pub(super) type Estimate = fn(&Reader<'_>, &[&[u8]]) -> Option<usize>;

/// Returns the budget of one log entry on nodes that can hold `capacity` bytes of data.
pub(super) fn budget(capacity: u64) -> usize {
    usize::try_from(capacity.max(BUDGET_MIN)).unwrap_or(usize::MAX)
}

/// Refuses a cost above the budget.
pub(super) fn check(cost: usize, budget: usize) -> Result<(), Reply> {
    if cost > budget { Err(NO_WORKING_MEMORY) } else { Ok(()) }
}

impl ClusterState {
    /// Returns the budget of one log entry. There is no limit at level 1.
    pub(super) fn working_memory(&self) -> usize {
        match (self.default_maxmemory, self.maxmemory()) {
            (0, _) | (_, 0) => usize::MAX,
            (default, limit) => budget(default.max(limit)),
        }
    }
}

/// What the writes of one entry have used. Reads do not count, because followers skip them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) data_before: u64,
    pub(super) replies: usize,
}

impl Writer<'_> {
    /// Returns the rest of the budget. A value that has moved from a key into a reply is free.
    pub(super) fn working_memory_left(&self) -> usize {
        let freed = self.usage.data_before.saturating_sub(self.used_memory()) as usize;
        let held = self.usage.replies.saturating_sub(freed);
        self.database.cluster().working_memory().saturating_sub(held)
    }

    /// Returns whether a write exceeds the rest of the budget.
    pub(super) fn lacks_working_memory(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        if !spec.is_write() || (spec.scratch.is_none() && !spec.copies()) {
            return false;
        }
        let left = self.working_memory_left();
        (left == 0 && spec.copies()) || self.reader().cost(spec, args) > left.max(ALWAYS_ALLOWED)
    }
}

impl Reader<'_> {
    pub(super) fn cost(&self, spec: &Spec, args: &[&[u8]]) -> usize {
        spec.scratch.and_then(|estimate| estimate(self, args)).unwrap_or(0)
    }

    /// Refuses a read that cannot fit. It gets twice the budget: it is never replayed.
    pub(super) fn check_read(&self, cost: usize) -> Result<(), Reply> {
        check(cost / 2, self.cluster.working_memory())
    }

    /// Returns the number of elements in the collection at a key.
    pub(super) fn elements(&self, key: &[u8]) -> Option<usize> {
        match self.get(key)?.value() {
            Value::Collection(collection) => Some(collection.content().len()),
            Value::Str(_) => None,
        }
    }

    /// Returns the cost of sorting and copying up to `count` elements of a key.
    pub(super) fn sorting(&self, key: &[u8], count: usize) -> Option<usize> {
        let elements = self.elements(key)?;
        Some(count.min(elements) * (SORTED + self.get(key)?.footprint().checked_div(elements)?))
    }
}

impl Spec {
    /// Returns whether a short call can allocate a large value, which a reply may then keep alive.
    pub(super) fn copies(&self) -> bool {
        self.grows >= Growth::Offset
            || matches!(self.name, "append" | "lmove" | "blmove" | "rpoplpush" | "brpoplpush")
    }

    /// Returns whether the reply may hold a stored string.
    pub(super) fn returns_string(&self, args: &[&[u8]]) -> bool {
        match self.name {
            "get" | "mget" | "getdel" | "getex" | "getset" | "getrange" | "substr" => true,
            "set" => from(args, 2).iter().any(|option| option.eq_ignore_ascii_case(b"get")),
            _ => false,
        }
    }

    /// Returns whether the estimate of a write can exceed what is always allowed.
    pub(super) fn may_be_costly(&self, args: &[&[u8]]) -> bool {
        self.scratch.is_some()
            && self.is_write()
            && self.walks.is_some_and(|walk| walk(args, usize::MAX) > ALWAYS_ALLOWED / POPPED_PAIR)
    }
}

/// Weighs a reply. Unlike [`Reply::bytes`], the result is the same in every build.
pub(super) fn weight(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Array(items) | Reply::Set(items) => items.iter().map(|one| PART + weight(one)).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            pairs.iter().map(|(key, value)| 2 * PART + weight(key) + weight(value)).sum()
        }
        _ => 0,
    }
}

/// Estimates `key [count]`.
pub(super) fn pop<const EACH: usize>(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(number::count(Some(args.get(1)?)).min(reader.elements(at(args, 0))?) * EACH)
}

/// Estimates `numkeys key... end [COUNT count]`.
pub(super) fn pop_first(reader: &Reader<'_>, args: &[&[u8]], each: usize) -> Option<usize> {
    let elements = counted(args).ok()?.0.iter().find_map(|key| reader.elements(key))?;
    Some(number::count(args.last()).min(elements) * each)
}

/// Estimates a read that returns `PARTS` parts for every element of its key.
pub(super) fn whole<const PARTS: usize>(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(reader.elements(at(args, 0))? * PARTS * PART)
}

/// Estimates `key start stop`.
pub(super) fn range(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(number::between(args, reader.elements(at(args, 0))?) * PART)
}

/// Estimates the union of `numkeys key...`.
pub(super) fn union(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let costs = counted(args).ok()?.0.iter().filter_map(|key| reader.sorting(key, usize::MAX));
    costs.reduce(usize::saturating_add)
}

/// Estimates the intersection of `numkeys key...`.
pub(super) fn intersection(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    counted(args).ok()?.0.iter().map(|key| reader.sorting(key, usize::MAX)).min()?
}
