//! Memory estimates for command specs: growth of the data, and working memory.
//!
//! These decide which writes are refused, so changing one for a write needs a new feature level.

use super::args::at;
use super::keys::counted;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::primitives::number;

/// How much data a command can add.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Growth {
    /// Nothing, or only a TTL. Never refused.
    #[default]
    None,
    /// Names and delivery records. Redis allows these commands when it is full, and consumers need
    /// them to drain a queue, so they are refused only when the nodes themselves run short.
    Bookkeeping,
    /// About the size of its arguments.
    Arguments,
    /// A string of any length, by an offset.
    Offset,
    /// A value built from other keys, or decompressed.
    Derived,
}

/// How a worker uses a command on a queue. It decides who may use the reserve above `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueRole {
    None,
    /// Pops elements, or removes the named ones.
    Removes,
    /// Removes a range of elements.
    Trims,
    /// Moves an element to another list.
    Moves,
    /// Delivers, claims or acknowledges the entries of a consumer group.
    Consumes,
    /// Adds a group or a consumer to a stream.
    Joins,
    /// Sets fields of a hash, such as the worker's heartbeat.
    SetsFields,
}

/// An element that is popped from a list or set, and one from a sorted set.
pub(crate) const POPPED: usize = 2 * PART;
pub(crate) const POPPED_PAIR: usize = 4 * PART;

/// Estimates the working memory of a call, in bytes. `None` if the call is invalid or finds no key.
pub(crate) type Estimate = fn(&Reader<'_>, &[&[u8]]) -> Option<usize>;

/// Estimates `key [count]`.
pub(crate) fn pop<const EACH: usize>(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(number::count(Some(args.get(1)?)).min(reader.elements(at(args, 0))?) * EACH)
}

/// Estimates `numkeys key... end [COUNT count]`.
pub(crate) fn pop_first(reader: &Reader<'_>, args: &[&[u8]], each: usize) -> Option<usize> {
    let elements = counted(args).ok()?.0.iter().find_map(|key| reader.elements(key))?;
    Some(number::count(args.last()).min(elements) * each)
}

/// Estimates a read that returns `PARTS` parts for every element of its key.
pub(crate) fn whole<const PARTS: usize>(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(reader.elements(at(args, 0))? * PARTS * PART)
}

/// Estimates `key start stop`.
pub(crate) fn range(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(number::between(args, reader.elements(at(args, 0))?) * PART)
}

/// Estimates the union of `numkeys key...`.
pub(crate) fn union(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let costs = counted(args).ok()?.0.iter().filter_map(|key| reader.sorting(key, usize::MAX));
    costs.reduce(usize::saturating_add)
}

/// Estimates the intersection of `numkeys key...`.
pub(crate) fn intersection(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    counted(args).ok()?.0.iter().map(|key| reader.sorting(key, usize::MAX)).min()?
}
