//! Listpack encoding: packed strings and integers that can be traversed in both directions.
//!
//! ```text
//! listpack = bytes in all u32 | number of entries u16 | entry* | 0xff        little-endian
//! entry    = 0 | 7 bits  ·  110 | i13 big-endian  ·  0xf1 | i16  ·  0xf2 | i24  ·  0xf3 | i32
//!          · 0xf4 | i64
//!          · 10 | length, 6 bits | bytes  ·  1110 | length u12 big-endian | bytes
//!          · 0xf0 | length u32 | bytes
//!            each followed by how many bytes it takes: seven bits in each, the high ones first,
//!            of which all but the first have the highest bit set
//! ```
//!
//! An entry count of 0xffff means that the count is unknown. Redis 7 pads the entry sizes 2¹⁴ − 1,
//! 2²¹ − 1 and 2²⁸ − 1 with a leading zero. Redis 8.8 and Valkey 9.1 do not, nor does [`Builder`].

use std::borrow::Cow;

use super::encoding::bad_data;
use crate::keyspace::primitives::number::parse_i64;
use crate::keyspace::primitives::reply::Reply;

const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;

#[derive(Debug)]
pub(super) struct Builder {
    bytes: Vec<u8>,
    count: usize,
}

impl Default for Builder {
    fn default() -> Self {
        Self { bytes: vec![0; HEADER_BYTES], count: 0 }
    }
}

impl Builder {
    /// Returns the size so far, without the terminator.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a string, as an integer if it is the canonical text of one.
    pub(super) fn push(&mut self, string: &[u8]) {
        if let Some(number) = parse_i64(string) {
            return self.push_number(number);
        }
        let start = self.bytes.len();
        match string.len() {
            length @ 0..0x40 => self.bytes.push(0x80 | length as u8),
            length @ 0x40..0x1000 => self.bytes.extend((0xe000 | length as u16).to_be_bytes()),
            length => {
                self.bytes.push(0xf0);
                let length = u32::try_from(length).expect("length fits in 32 bits");
                self.bytes.extend(length.to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(string);
        self.end_entry(start);
    }

    pub(super) fn push_number(&mut self, number: i64) {
        let start = self.bytes.len();
        let bytes = number.to_le_bytes();
        let (form, length) = match number {
            0..0x80 => (bytes[0], 0),
            -0x1000..0x1000 => {
                self.bytes.push(0xc0 | bytes[1] & 0x1f);
                (bytes[0], 0)
            }
            -0x8000..0x8000 => (0xf1, 2),
            -0x80_0000..0x80_0000 => (0xf2, 3),
            -0x8000_0000..0x8000_0000 => (0xf3, 4),
            _ => (0xf4, 8),
        };
        self.bytes.push(form);
        self.bytes.extend_from_slice(&bytes[..length]);
        self.end_entry(start);
    }

    fn end_entry(&mut self, start: usize) {
        put_back_length(&mut self.bytes, start);
        self.count += 1;
    }

    /// Returns the bytes.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let size = u32::try_from(self.bytes.len()).expect("length fits in 32 bits");
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

fn put_back_length(bytes: &mut Vec<u8>, start: usize) {
    match back_length(bytes.len() - start) {
        // Most entries are short, and a single byte needs no call to copy it.
        ([.., only], 4) => bytes.push(only),
        (length, end) => bytes.extend_from_slice(&length[end..]),
    }
}

/// Returns whether all servers encode a string in the same way. Others are longer than 8 KiB.
pub(super) fn is_portable(string: &[u8]) -> bool {
    const LONG_HEAD_BYTES: usize = 5;
    padded(LONG_HEAD_BYTES + string.len()).is_none()
}

/// Returns the padded form of an entry size that has one.
fn padded(size: usize) -> Option<&'static [u8]> {
    match size {
        0x3fff => Some(&[0, 0xff, 0xff]),
        0x1f_ffff => Some(&[0, 0xff, 0xff, 0xff]),
        0xfff_ffff => Some(&[0, 0xff, 0xff, 0xff, 0xff]),
        _ => None,
    }
}

/// Encodes the back-length that follows an entry. Returns a buffer, and the offset of the encoding
/// in it.
fn back_length(mut length: usize) -> ([u8; 5], usize) {
    let mut bytes = [0; 5];
    let mut place = bytes.len() - 1;
    while length >= 0x80 && place > 0 {
        bytes[place] = (length & 0x7f) as u8 | 0x80;
        length >>= 7;
        place -= 1;
    }
    // All bytes except the first have the top bit set.
    bytes[place] = length as u8;
    (bytes, place)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry<'a> {
    Number(i64),
    String(&'a [u8]),
}

impl<'a> Entry<'a> {
    /// Returns it as a string.
    pub(super) fn text(self) -> Cow<'a, [u8]> {
        match self {
            Self::Number(number) => Cow::Owned(number.to_string().into_bytes()),
            Self::String(string) => Cow::Borrowed(string),
        }
    }
}

/// A decoder of packed entries.
pub(super) trait Packed<'a> {
    /// Takes the next entry, or returns `None` at the end.
    fn next(&mut self) -> Result<Option<Entry<'a>>, Reply>;

    /// Takes the next entry, and fails at the end.
    fn expect(&mut self) -> Result<Entry<'a>, Reply> {
        self.next()?.ok_or_else(bad_data)
    }

    /// Returns the position of the next entry.
    fn position(&self) -> Position;

    /// Moves a new decoder to a position that another decoder of the same bytes has returned.
    fn seek(&mut self, position: Position);
}

/// The state of a decoder without its borrow, so that decoding can pause.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    pub(super) rest_bytes: usize,
    pub(super) left: Left,
    /// The size of the previous entry of a ziplist.
    pub(super) last_bytes: usize,
}

impl Position {
    /// Returns the end of `bytes` that is still to be decoded.
    pub(super) fn rest_of(self, bytes: &[u8]) -> &[u8] {
        &bytes[bytes.len() - self.rest_bytes..]
    }
}

/// The number of remaining entries, if it is known.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Left(Option<u16>);

impl Left {
    /// Starts from the entry count in the header.
    pub(super) fn new(count: u16) -> Self {
        Self(Some(count).filter(|count| *count != u16::MAX))
    }

    /// Counts an entry, and fails if there are too many.
    pub(super) fn note(&mut self) -> Result<(), Reply> {
        if let Some(left) = &mut self.0 {
            *left = left.checked_sub(1).ok_or_else(bad_data)?;
        }
        Ok(())
    }

    /// Checks at the terminator that no entry is missing.
    pub(super) fn end<'a>(&self) -> Result<Option<Entry<'a>>, Reply> {
        if self.0.is_some_and(|left| left > 0) { Err(bad_data()) } else { Ok(None) }
    }
}

/// A listpack decoder. Any input is safe.
#[derive(Clone, Debug)]
pub(super) struct Listpack<'a> {
    rest: &'a [u8],
    left: Left,
    accepts_padding: bool,
}

impl<'a> Listpack<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, Reply> {
        let parts = bytes.split_first_chunk::<HEADER_BYTES>();
        let (header, rest) = parts.ok_or_else(bad_data)?;
        let size = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
        let count = u16::from_le_bytes([header[4], header[5]]);
        if usize::try_from(size) != Ok(bytes.len()) || rest.last() != Some(&END) {
            return Err(bad_data());
        }
        Ok(Self { rest, left: Left::new(count), accepts_padding: true })
    }

    /// Refuses padded entry sizes, as RESTORE does below feature level 4.
    pub(super) fn unpadded(bytes: &'a [u8]) -> Result<Self, Reply> {
        Ok(Self { accepts_padding: false, ..Self::new(bytes)? })
    }

    /// Takes an entry that must be a number.
    pub(super) fn number(&mut self) -> Result<i64, Reply> {
        match self.expect()? {
            Entry::Number(number) => Ok(number),
            Entry::String(_) => Err(bad_data()),
        }
    }
}

impl<'a> Packed<'a> for Listpack<'a> {
    fn next(&mut self) -> Result<Option<Entry<'a>>, Reply> {
        if self.rest == [END] {
            return self.left.end();
        }
        let (entry, rest) = take(self.rest, self.accepts_padding).ok_or_else(bad_data)?;
        self.rest = rest;
        self.left.note()?;
        Ok(Some(entry))
    }

    fn position(&self) -> Position {
        Position { rest_bytes: self.rest.len(), left: self.left, last_bytes: 0 }
    }

    fn seek(&mut self, position: Position) {
        (self.rest, self.left) = (position.rest_of(self.rest), position.left);
    }
}

/// Decodes the first entry, and skips its back-length.
fn take(bytes: &[u8], accepts_padding: bool) -> Option<(Entry<'_>, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let low = usize::from(*first);
    let (entry, rest) = match first {
        0..0x80 => (Entry::Number((*first).into()), rest),
        0x80..0xc0 => string(rest, low & 0x3f)?,
        0xc0..0xe0 => {
            let (second, rest) = rest.split_first()?;
            let number = i16::from_be_bytes([first << 3, 0]) | i16::from(*second) << 3;
            (Entry::Number((number >> 3).into()), rest)
        }
        0xe0..0xf0 => {
            let (second, rest) = rest.split_first()?;
            string(rest, (low & 0x0f) << 8 | usize::from(*second))?
        }
        0xf0 => {
            let (length, rest) = rest.split_first_chunk()?;
            string(rest, usize::try_from(u32::from_le_bytes(*length)).ok()?)?
        }
        0xf1 => number(rest, 2)?,
        0xf2 => number(rest, 3)?,
        0xf3 => number(rest, 4)?,
        0xf4 => number(rest, 8)?,
        _ => return None,
    };
    let size = bytes.len() - rest.len();
    if accepts_padding && let Some(rest) = padded(size).and_then(|it| rest.strip_prefix(it)) {
        return Some((entry, rest));
    }
    let (length, start) = back_length(size);
    Some((entry, rest.strip_prefix(&length[start..])?))
}

fn string(bytes: &[u8], length: usize) -> Option<(Entry<'_>, &[u8])> {
    let (string, rest) = bytes.split_at_checked(length)?;
    Some((Entry::String(string), rest))
}

/// Decodes an integer of `length` bytes.
pub(super) fn number(bytes: &[u8], length: usize) -> Option<(Entry<'_>, &[u8])> {
    let (digits, rest) = bytes.split_at_checked(length)?;
    let mut high = [0; 8];
    high[8 - length..].copy_from_slice(digits);
    Some((Entry::Number(i64::from_le_bytes(high) >> (8 * (8 - length))), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips() {
        let around = |number: i64| [number.wrapping_sub(1), number, number.wrapping_add(1)];
        let powers = (0..64).flat_map(|bits| [1i64 << bits, (1i64 << bits).wrapping_neg()]);
        let numbers: Vec<i64> = powers.flat_map(around).collect();
        let strings: Vec<Vec<u8>> =
            [0, 1, 62, 63, 64, 126, 127, 128, 4095, 4096, 16_380, 16_384, 3_000_000]
                .map(|length| vec![b'x'; length])
                .into();
        let mut builder = Builder::default();
        numbers.iter().for_each(|number| builder.push_number(*number));
        strings.iter().for_each(|string| builder.push(string));
        builder.push(b"-77");
        let bytes = builder.finish();
        let mut listpack = Listpack::new(&bytes).expect("a listpack");
        for number in numbers {
            assert_eq!(listpack.number(), Ok(number));
        }
        for string in &strings {
            assert_eq!(listpack.expect(), Ok(Entry::String(string)));
        }
        assert_eq!(listpack.next(), Ok(Some(Entry::Number(-77))));
        assert_eq!(listpack.next(), Ok(None));
    }

    /// The expected bytes are those that Redis writes.
    #[test]
    fn encoding_matches_redis() {
        let mut builder = Builder::default();
        [&b"5"[..], b"-1", b"4096", b"05", b"-4096"].iter().for_each(|text| builder.push(text));
        let entries = b"\x05\x01\xdf\xff\x02\xf1\x00\x10\x03\x8205\x03\xd0\x00\x02\xff";
        assert_eq!(builder.finish(), [&b"\x17\x00\x00\x00\x05\x00"[..], entries].concat());
    }
}
