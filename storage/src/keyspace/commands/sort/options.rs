//! SORT option parsing.

use std::ops::Range;

use crate::keyspace::primitives::hash_slot::{hash_tag, slot_of};
use crate::keyspace::primitives::number::integer;
use crate::keyspace::primitives::reply::{Reply, SYNTAX, until_nul};
use crate::keyspace::spec::args::{at, from, upper};
use crate::keyspace::spec::keys::argument_of;

/// The options other than STORE that take arguments, with the number of arguments.
pub(super) const WITH_ARGUMENTS: &[(&str, usize)] = &[("limit", 2), ("get", 1), ("by", 1)];

/// The arguments after the key.
#[derive(Debug, Default)]
pub(super) struct SortOptions<'a> {
    /// The BY pattern, which names the keys that hold the weights.
    pub(super) by: Option<&'a [u8]>,
    /// Whether a BY pattern has no `*`, which turns sorting off.
    pub(super) is_unsorted: bool,
    /// The GET patterns, whose values replace the elements in the result.
    pub(super) gets: Vec<&'a [u8]>,
    pub(super) is_descending: bool,
    /// ALPHA: weights are compared as strings, not as numbers.
    pub(super) is_alpha: bool,
    /// The destination key.
    pub(super) store: Option<&'a [u8]>,
    limit: Option<(i64, i64)>,
}

impl<'a> SortOptions<'a> {
    /// Reads the arguments of SORT.
    pub(super) fn parse(args: &[&'a [u8]]) -> Result<Self, Reply> {
        Self::read(args, true)
    }

    /// Reads the arguments of SORT_RO, which has no STORE.
    pub(super) fn parse_reading(args: &[&'a [u8]]) -> Result<Self, Reply> {
        Self::read(args, false)
    }

    fn read(args: &[&'a [u8]], may_store: bool) -> Result<Self, Reply> {
        let mut options = Self::default();
        let mut args = from(args, 1);
        while let Some(name) = args.split_off_first() {
            let mut value = || args.split_off_first().copied().ok_or(SYNTAX);
            match upper(name, &mut [0; 16]) {
                b"ASC" => options.is_descending = false,
                b"DESC" => options.is_descending = true,
                b"ALPHA" => options.is_alpha = true,
                b"LIMIT" => {
                    let (start, count) = (value()?, value()?);
                    options.limit = Some((integer(start)?, integer(count)?));
                }
                b"STORE" if may_store => options.store = Some(value()?),
                b"BY" => {
                    let pattern = value()?;
                    options.by = Some(pattern);
                    options.is_unsorted |= !until_nul(pattern).contains(&b'*');
                }
                b"GET" => options.gets.push(value()?),
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }

    /// Returns the range that LIMIT selects from `len` sorted elements.
    pub(super) fn range(&self, len: usize) -> Range<usize> {
        let Some((start, count)) = self.limit else { return 0..len };
        let start = usize::try_from(start).unwrap_or(0).min(len);
        // A negative count is no limit.
        let count = usize::try_from(count).unwrap_or(len);
        start..start.saturating_add(count).min(len)
    }
}

/// Returns the option with which a call reads other keys, if there is one.
pub(super) fn pattern_option(args: &[&[u8]]) -> Option<&'static str> {
    let options = SortOptions::parse(args).ok()?;
    if options.by.is_some_and(|pattern| pattern.contains(&b'*')) {
        return Some("BY");
    }
    options.gets.iter().any(|pattern| *pattern != b"#").then_some("GET")
}

/// Returns the keys of SORT. The key specs miss a second STORE after a destination that is named
/// like an option.
pub(super) fn source_and_destination(args: &[&[u8]]) -> Vec<(usize, &'static str)> {
    let position = argument_of("store", &[WITH_ARGUMENTS, &[("store", 1)]].concat(), args);
    [(0, "RO access")].into_iter().chain(position.map(|it| (it, "OW update"))).collect()
}

/// Refuses a call whose options may name a key outside the slot of the sorted key.
pub(super) fn check_slots(args: &[&[u8]]) -> Result<(), Reply> {
    let Ok(options) = SortOptions::parse(args) else { return Ok(()) };
    let slot = slot_of(at(args, 0));
    let may_leave = |pattern: &[u8]| pattern_slot(pattern) != Some(slot);
    let option = if options.by.is_some_and(|by| until_nul(by).contains(&b'*') && may_leave(by)) {
        "BY"
    } else if options.gets.iter().any(|get| until_nul(get) != b"#" && may_leave(get)) {
        "GET"
    } else {
        return Ok(());
    };
    Err(Reply::error(format!(
        "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be \
         in different slots."
    )))
}

/// Returns the slot of all keys of a pattern. As in Redis, a tag must precede any glob character.
fn pattern_slot(pattern: &[u8]) -> Option<u16> {
    let glob = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    glob.is_none_or(|end| hash_tag(&pattern[..end]).is_some()).then(|| slot_of(pattern))
}
