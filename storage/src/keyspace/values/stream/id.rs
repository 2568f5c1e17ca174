//! Stream IDs: a time in milliseconds and a sequence number.
//!
//! The text form is `<ms>-<sequence>`. The stored form is 16 bytes that sort in ID order.

use arrayvec::ArrayString;

use crate::keyspace::primitives::number::{parse_i64, parse_wrapping};
use crate::keyspace::primitives::reply::{Reply, until_nul};

/// The size of a stored ID.
pub(crate) const ID_BYTES: usize = 16;
/// The longest text that Redis parses as an ID.
const TEXT_BYTES_MAX: usize = 127;

/// A stream entry ID. No entry has the smallest ID, which means "before all entries".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    pub(crate) ms: u64,
    pub(crate) sequence: u64,
}

impl Id {
    pub(crate) const MIN: Self = Self { ms: 0, sequence: 0 };
    pub(crate) const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };

    /// Returns the ID at the beginning of an entry.
    ///
    /// # Panics
    ///
    /// If the entry is shorter than an ID. Stored entries never are.
    pub(crate) fn of(entry: &[u8]) -> Self {
        let bytes = entry.first_chunk::<ID_BYTES>().expect("an entry begins with its ID");
        Self::from_bytes(*bytes)
    }

    pub(crate) fn from_bytes(bytes: [u8; ID_BYTES]) -> Self {
        let both = u128::from_be_bytes(bytes);
        Self { ms: (both >> 64) as u64, sequence: both as u64 }
    }

    pub(crate) fn to_bytes(self) -> [u8; ID_BYTES] {
        (u128::from(self.ms) << 64 | u128::from(self.sequence)).to_be_bytes()
    }

    /// Returns the next ID, or `None` after the greatest.
    pub(crate) fn next(self) -> Option<Self> {
        match self.sequence.checked_add(1) {
            Some(sequence) => Some(Self { sequence, ..self }),
            None => self.ms.checked_add(1).map(|ms| Self { ms, sequence: 0 }),
        }
    }

    /// Returns the previous ID, or `None` before the smallest.
    fn previous(self) -> Option<Self> {
        match self.sequence.checked_sub(1) {
            Some(sequence) => Some(Self { sequence, ..self }),
            None => self.ms.checked_sub(1).map(|ms| Self { ms, sequence: u64::MAX }),
        }
    }

    /// Returns its text without an allocation.
    pub(crate) fn digits(self) -> ArrayString<DIGITS_BYTES_MAX> {
        let (mut text, mut buffer) = (ArrayString::new(), itoa::Buffer::new());
        text.push_str(buffer.format(self.ms));
        text.push('-');
        text.push_str(buffer.format(self.sequence));
        text
    }

    pub(crate) fn text(self) -> String {
        self.digits().as_str().to_owned()
    }

    pub(crate) fn reply(self) -> Reply {
        Reply::bulk(self.digits().as_bytes())
    }
}

/// The longest text of an ID: two numbers of 20 digits, and a dash.
const DIGITS_BYTES_MAX: usize = 41;

/// The sequence part of an ID's text.
enum Rest {
    Given(u64),
    Missing,
    /// `*`: the next free sequence number.
    Next,
}

fn invalid() -> Reply {
    Reply::error("ERR Invalid stream ID specified as stream command argument")
}

/// Parses `<ms>` and the sequence part. As in Redis, a NUL ends the text.
fn parts(text: &[u8]) -> Option<(u64, Rest)> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let text = until_nul(text);
    let Some(dash) = text.iter().position(|byte| *byte == b'-') else {
        return Some((number(text)?, Rest::Missing));
    };
    let sequence = match &text[dash + 1..] {
        b"*" => Rest::Next,
        digits => Rest::Given(number(digits)?),
    };
    Some((number(&text[..dash])?, sequence))
}

/// Parses a number as Redis does: a valid `i64` must not be negative, and any other text is parsed
/// like C's `strtoull`.
fn number(text: &[u8]) -> Option<u64> {
    match parse_i64(text) {
        Some(number) => u64::try_from(number).ok(),
        None => {
            let is_blank = |byte: &u8| matches!(*byte, b' ' | b'\t'..=b'\r');
            let start = text.iter().position(|byte| !is_blank(byte)).unwrap_or(text.len());
            parse_wrapping(&text[start..])
        }
    }
}

/// Reads the ID of one entry. `missing` is the sequence where none is given.
pub(crate) fn parse(text: &[u8], missing: u64) -> Result<Id, Reply> {
    match parts(text).ok_or_else(invalid)? {
        (ms, Rest::Given(sequence)) => Ok(Id { ms, sequence }),
        (ms, Rest::Missing) => Ok(Id { ms, sequence: missing }),
        (_, Rest::Next) => Err(invalid()),
    }
}

/// Reads an ID where `-` and `+` are the smallest and the greatest one.
pub(crate) fn parse_any(text: &[u8], missing: u64) -> Result<Id, Reply> {
    match until_nul(text) {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => parse(text, missing),
    }
}

/// Parses the start of a range. A leading `(` makes it exclusive.
pub(crate) fn parse_start(text: &[u8]) -> Result<Id, Reply> {
    match text {
        [b'(', excluded @ ..] if !excluded.is_empty() => {
            let error = Reply::error("ERR invalid start ID for the interval");
            parse(excluded, 0)?.next().ok_or(error)
        }
        _ => parse_any(text, 0),
    }
}

/// Parses the end of a range. A leading `(` makes it exclusive.
pub(crate) fn parse_end(text: &[u8]) -> Result<Id, Reply> {
    match text {
        [b'(', excluded @ ..] if !excluded.is_empty() => {
            let error = Reply::error("ERR invalid end ID for the interval");
            parse(excluded, u64::MAX)?.previous().ok_or(error)
        }
        _ => parse_any(text, u64::MAX),
    }
}

/// The ID argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestedId {
    /// `*`: derived from log time.
    Auto,
    /// `<ms>-*`: the next sequence number of that millisecond.
    Next(u64),
    /// An explicit ID.
    Exactly(Id),
}

impl RequestedId {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Reply> {
        if until_nul(text) == b"*" {
            return Ok(Self::Auto);
        }
        Ok(match parts(text).ok_or_else(invalid)? {
            (ms, Rest::Given(sequence)) => Self::Exactly(Id { ms, sequence }),
            (ms, Rest::Missing) => Self::Exactly(Id { ms, sequence: 0 }),
            (ms, Rest::Next) => Self::Next(ms),
        })
    }

    /// Returns the new entry's ID, if it is greater than `last`. An automatic ID is, even if the
    /// clock lags.
    pub(crate) fn resolve(self, last: Id, now: u64) -> Option<Id> {
        let id = match self {
            Self::Auto if now > last.ms => Id { ms: now, sequence: 0 },
            Self::Auto => last.next()?,
            Self::Next(ms) if ms == last.ms => Id { ms, sequence: last.sequence.checked_add(1)? },
            Self::Next(ms) => Id { ms, sequence: 0 },
            Self::Exactly(id) => id,
        };
        (id > last).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_compare_as_ids_do() {
        let ids = [(0, 0), (0, 1), (0, u64::MAX), (1, 0), (256, 0), (256, 3), (u64::MAX, u64::MAX)]
            .map(|(ms, sequence)| Id { ms, sequence });
        assert!(ids.is_sorted());
        assert!(ids.map(Id::to_bytes).is_sorted());
        assert_eq!(ids.map(|id| Id::from_bytes(id.to_bytes())), ids);
        assert_eq!(ids[2].next(), Some(ids[3]));
        assert_eq!(ids[3].previous(), Some(ids[2]));
        assert_eq!((Id::MIN.previous(), Id::MAX.next()), (None, None));
    }

    #[test]
    fn id_numbers_parse_as_in_redis() {
        for (text, expected) in [
            ("5", Some((5, 7))),
            ("5-0", Some((5, 0))),
            ("007-+3", Some((7, 3))),
            (" 9--03", Some((9, u64::MAX - 2))),
            ("18446744073709551615-1", Some((u64::MAX, 1))),
            ("18446744073709551616-1", None),
            ("5-\0x", None),
            ("5\0x", Some((5, 7))),
            ("5--3", None),
            ("5-*", None),
            ("5-", None),
            ("-5", None),
            ("5 ", None),
            ("+", None),
            (" ", None),
            ("", None),
        ] {
            let id = parse(text.as_bytes(), 7).ok();
            assert_eq!(id.map(|id| (id.ms, id.sequence)), expected, "{text:?}");
        }
        assert!(parse(&[b'0'; 127], 0).is_ok() && parse(&[b'0'; 128], 0).is_err());
    }
}
