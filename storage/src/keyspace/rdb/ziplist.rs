//! Ziplist and zipmap decoders, for payloads from Redis before 7.0 and before 2.6 respectively.
//!
//! ```text
//! ziplist = bytes in all u32 | place of the last entry u32 | number of entries u16 | entry* | 0xff
//! entry   = bytes of the entry before it | string or number                  little-endian
//! bytes before = u8, less than 254  ·  254 | u32
//! string  = 00 | length, 6 bits | bytes  ·  01 | length u14 big-endian | bytes
//!         · 0x80 | length u32 big-endian | bytes
//! number  = 0xc0 | i16  ·  0xd0 | i32  ·  0xe0 | i64  ·  0xf0 | i24  ·  0xfe | i8
//!         · 0xf1 to 0xfd: 0 to 12
//!
//! zipmap  = number of pairs u8 | (length | field | length | free u8 | value | free bytes)* | 0xff
//! length  = u8, less than 254  ·  254 | u32
//! ```
//!
//! A count of 0xffff entries, or of 254 pairs or more, means that the count is unknown.

use super::encoding::bad_data;
use super::listpack::{Entry, Left, Packed, Position, number};
use crate::keyspace::primitives::reply::Reply;

const HEADER_BYTES: usize = 10;
const END: u8 = 0xff;
/// The prefix of a four-byte length.
const LONG: u8 = 254;

/// A ziplist decoder. Any input is safe.
#[derive(Debug)]
pub(super) struct Ziplist<'a> {
    rest: &'a [u8],
    left: Left,
    /// The size of the previous entry.
    last_bytes: usize,
}

impl<'a> Ziplist<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, Reply> {
        let parts = bytes.split_first_chunk::<HEADER_BYTES>();
        let (header, rest) = parts.ok_or_else(bad_data)?;
        let size = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
        let count = u16::from_le_bytes([header[8], header[9]]);
        if usize::try_from(size) != Ok(bytes.len()) || rest.last() != Some(&END) {
            return Err(bad_data());
        }
        Ok(Self { rest, left: Left::new(count), last_bytes: 0 })
    }
}

impl<'a> Packed<'a> for Ziplist<'a> {
    fn next(&mut self) -> Result<Option<Entry<'a>>, Reply> {
        if self.rest == [END] {
            return self.left.end();
        }
        let (before, rest) = length(self.rest).ok_or_else(bad_data)?;
        let (entry, rest) = entry(rest).ok_or_else(bad_data)?;
        if before != self.last_bytes {
            return Err(bad_data());
        }
        self.left.note()?;
        self.last_bytes = self.rest.len() - rest.len();
        self.rest = rest;
        Ok(Some(entry))
    }

    fn position(&self) -> Position {
        Position { rest_bytes: self.rest.len(), left: self.left, last_bytes: self.last_bytes }
    }

    fn seek(&mut self, position: Position) {
        self.rest = position.rest_of(self.rest);
        (self.left, self.last_bytes) = (position.left, position.last_bytes);
    }
}

/// A zipmap decoder. It yields alternating fields and values.
#[derive(Debug)]
pub(super) struct Zipmap<'a> {
    rest: &'a [u8],
    is_value: bool,
}

impl<'a> Zipmap<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, Reply> {
        let (_, rest) = bytes.split_first().ok_or_else(bad_data)?;
        Ok(Self { rest, is_value: false })
    }

    fn take(&mut self) -> Option<Entry<'a>> {
        let (length, rest) = length(self.rest)?;
        let (free, rest) = if self.is_value { rest.split_first()? } else { (&0, rest) };
        let (string, rest) = rest.split_at_checked(length)?;
        self.rest = rest.get(usize::from(*free)..)?;
        self.is_value = !self.is_value;
        Some(Entry::String(string))
    }
}

impl<'a> Packed<'a> for Zipmap<'a> {
    fn next(&mut self) -> Result<Option<Entry<'a>>, Reply> {
        if self.rest == [END] && !self.is_value {
            return Ok(None);
        }
        self.take().map(Some).ok_or_else(bad_data)
    }

    fn position(&self) -> Position {
        assert!(!self.is_value, "a zipmap pauses only between pairs");
        Position { rest_bytes: self.rest.len(), ..Position::default() }
    }

    fn seek(&mut self, position: Position) {
        self.rest = position.rest_of(self.rest);
    }
}

fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match bytes.split_first()? {
        (&END, _) => None,
        (&LONG, rest) => {
            let (length, rest) = rest.split_first_chunk()?;
            Some((usize::try_from(u32::from_le_bytes(*length)).ok()?, rest))
        }
        (length, rest) => Some(((*length).into(), rest)),
    }
}

/// Takes a string or a number.
fn entry(bytes: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    let (form, rest) = bytes.split_first()?;
    let low = usize::from(form & 0x3f);
    let (length, rest) = match form {
        0..0x40 => (low, rest),
        0x40..0x80 => {
            let (second, rest) = rest.split_first()?;
            (low << 8 | usize::from(*second), rest)
        }
        0x80 => {
            let (length, rest) = rest.split_first_chunk()?;
            (usize::try_from(u32::from_be_bytes(*length)).ok()?, rest)
        }
        0xc0 => return number(rest, 2),
        0xd0 => return number(rest, 4),
        0xe0 => return number(rest, 8),
        0xf0 => return number(rest, 3),
        0xfe => return number(rest, 1),
        0xf1..=0xfd => return Some((Entry::Number(i64::from(form & 0x0f) - 1), rest)),
        _ => return None,
    };
    let (string, rest) = rest.split_at_checked(length)?;
    Some((Entry::String(string), rest))
}
