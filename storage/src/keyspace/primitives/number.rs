//! Integer argument parsing that accepts exactly the same texts as Redis.

use std::ops::Range;

use super::reply::{NOT_AN_INTEGER, Reply, SYNTAX, until_nul};

/// Parses a canonical signed integer: no plus sign, leading zeros, spaces or minus zero.
pub(crate) fn parse_i64(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_negative = digits.len() < text.len();
    match digits {
        b"0" => return if is_negative { None } else { Some(0) },
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    // Accumulate a negative value, because that range is larger by one.
    let mut value = 0i64;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        value = value.checked_mul(10)?.checked_sub(i64::from(digit - b'0'))?;
    }
    if is_negative { Some(value) } else { value.checked_neg() }
}

/// Parses an unsigned integer that consists only of digits.
pub(crate) fn parse_u64(text: &[u8]) -> Option<u64> {
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses a cursor as Redis does with `strtoul`. An empty text is zero, a NUL ends the text, and
/// leading spaces are not allowed.
pub(crate) fn parse_cursor(text: &[u8]) -> Option<u64> {
    let text = until_nul(text);
    if text.is_empty() { Some(0) } else { parse_wrapping(text) }
}

/// Parses like C's `strtoul`, but without leading spaces. A sign is allowed, and negative numbers
/// wrap around.
pub(crate) fn parse_wrapping(text: &[u8]) -> Option<u64> {
    match text.strip_prefix(b"-") {
        Some(digits) => parse_u64(digits).map(u64::wrapping_neg),
        None => parse_u64(text.strip_prefix(b"+").unwrap_or(text)),
    }
}

/// The error for an invalid count of members or elements.
pub(crate) const NOT_A_COUNT: &str = "ERR value is out of range, must be positive";

/// Parses an integer of at least `least`, or returns the command's `error`.
pub(crate) fn natural(text: &[u8], least: i64, error: &'static str) -> Result<usize, Reply> {
    let number = parse_i64(text).filter(|number| *number >= least);
    number.and_then(|number| usize::try_from(number).ok()).ok_or(Reply::error(error))
}

/// Parses the `numkeys` argument of LMPOP, ZMPOP or SINTERCARD.
pub(crate) fn key_count(text: &[u8]) -> Result<usize, Reply> {
    natural(text, 1, "ERR numkeys should be greater than 0")
}

/// Parses a signed integer, or returns Redis' error.
pub(crate) fn integer(text: &[u8]) -> Result<i64, Reply> {
    parse_i64(text).ok_or(NOT_AN_INTEGER)
}

/// Returns an integer reply, saturating at `i64::MAX`.
pub(crate) fn reply(number: impl TryInto<i64>) -> Reply {
    Reply::Integer(number.try_into().unwrap_or(i64::MAX))
}

/// Returns the size of the index range in the second and third arguments, for a value of `len`
/// elements. Returns `len` if they are not integers.
pub(crate) fn between(args: &[&[u8]], len: usize) -> usize {
    let index = |place: usize| parse_i64(args.get(place)?);
    index(1).zip(index(2)).map_or(len, |ends| places(ends, len).len())
}

/// Converts an inclusive start and stop to a range. Negative indexes count from the end.
pub(crate) fn places((first, last): (i64, i64), length: usize) -> Range<usize> {
    let start = from_start(first, length).max(0);
    let end = from_start(last, length).saturating_add(1);
    let start = usize::try_from(start).unwrap_or(usize::MAX);
    let end = usize::try_from(end).unwrap_or(0).min(length);
    if start < end { start..end } else { 0..0 }
}

/// Converts an index to an offset from the start, which is negative if it is out of range.
pub(crate) fn from_start(index: i64, length: usize) -> i64 {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    if index < 0 { index + length } else { index }
}

/// Parses `[COUNT count]`, the last arguments of LMPOP and ZMPOP.
pub(crate) fn count_option(options: &[&[u8]]) -> Result<usize, Reply> {
    let (count, rest) = match options {
        [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"count") => {
            (natural(count, 1, "ERR count should be greater than 0")?, rest)
        }
        rest => (1, rest),
    };
    if rest.is_empty() { Ok(count) } else { Err(SYNTAX) }
}

/// Parses `key [count]`, as for SPOP and ZPOPMIN. Without a count, they pop a single member.
pub(crate) fn pop_count(args: &[&[u8]]) -> Result<Option<usize>, Reply> {
    match args {
        [] | [_] => Ok(None),
        [_, count] => natural(count, 0, NOT_A_COUNT).map(Some),
        _ => Err(SYNTAX),
    }
}

/// Parses an optional count argument, which defaults to one.
pub(crate) fn count(text: Option<&&[u8]>) -> usize {
    text.and_then(|text| parse_i64(text)).map_or(1, |count| usize::try_from(count).unwrap_or(0))
}
