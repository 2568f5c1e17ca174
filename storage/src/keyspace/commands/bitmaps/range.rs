//! BITCOUNT and BITPOS.
//!
//! Both process 64-bit words, and mask the ends of a range that is not aligned to bytes.

use std::borrow::Cow;
use std::ops::Range;

use multiversion::multiversion;

use crate::keyspace::commands::strings::range::{clamped, span};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::work::BYTES_PER_ELEMENT;
use crate::keyspace::values::value::Str;

/// A string is read in pieces of this many bits, because a script's edited string is not
/// contiguous.
const PIECE_BITS: usize = 8 << 14;

/// The unit of a range: BYTE or BIT.
#[derive(Clone, Copy)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    fn parse(name: &[u8]) -> Result<Self, Reply> {
        if name.eq_ignore_ascii_case(b"byte") {
            Ok(Self::Byte)
        } else if name.eq_ignore_ascii_case(b"bit") {
            Ok(Self::Bit)
        } else {
            Err(SYNTAX)
        }
    }

    fn bits(self) -> usize {
        match self {
            Self::Byte => 8,
            Self::Bit => 1,
        }
    }

    /// Converts a range in this unit to a range of bits.
    fn range(self, range: impl FnOnce(usize) -> Range<usize>, bytes: usize) -> Range<usize> {
        let part = range(bytes * 8 / self.bits());
        part.start * self.bits()..part.end * self.bits()
    }
}

/// Looks up the string of a command. Below level 4, as in Redis 7.0, a missing key or a wrong type
/// takes precedence over invalid arguments.
fn string_and_range<'a, T>(
    reader: &Reader<'a>,
    key: &[u8],
    range: Result<T, Reply>,
) -> Result<Option<(Str<'a>, T)>, Reply> {
    let range = if reader.cluster.level.follows_redis_8_4() { Ok(range?) } else { range };
    reader.string(key)?.map(|string| Ok((string, range?))).transpose()
}

/// Cuts a range of bits into pieces. Returns for each the number of its first bit in the string,
/// its bytes, and the range within those.
fn pieces(
    string: Str<'_>,
    bits: Range<usize>,
) -> impl Iterator<Item = (usize, Cow<'_, [u8]>, Range<usize>)> {
    (bits.start / 8 * 8..bits.end).step_by(PIECE_BITS).map(move |offset| {
        let end = bits.end.min(offset + PIECE_BITS);
        let bytes = string.read(offset / 8..end.div_ceil(8));
        (offset, bytes, bits.start.saturating_sub(offset)..end - offset)
    })
}

/// Returns the size of a range with a start and an end, in elements.
pub(super) fn work(reader: &Reader<'_>, key: &[u8], range: &[&[u8]]) -> Option<usize> {
    let (start, end) = (integer(range.first()?).ok()?, integer(range.get(1)?).ok()?);
    let unit = range.get(2).map_or(Ok(Unit::Byte), |name| Unit::parse(name)).ok()?;
    let bits = unit.range(|length| clamped(start, end, length), reader.string(key).ok()??.len());
    Some(bits.len() / 8 / BYTES_PER_ELEMENT)
}

pub(super) fn bitcount(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let range = || match args.from(1) {
        [] => Ok((0, -1, Unit::Byte)),
        [start, end] => Ok((integer(start)?, integer(end)?, Unit::Byte)),
        [start, end, unit] => {
            let (start, end) = (integer(start)?, integer(end)?);
            // Redis 7.0 ignores the unit of a range that is empty at any length.
            let ignores_unit =
                !reader.cluster.level.follows_redis_8_4() && end < start && start < 0;
            Ok((start, end, if ignores_unit { Unit::Byte } else { Unit::parse(unit)? }))
        }
        _ => Err(SYNTAX),
    };
    let Some((string, (start, end, unit))) = string_and_range(reader, args.at(0), range())? else {
        return Ok(Reply::Integer(0));
    };
    let bits = unit.range(|length| span(start, end, length), string.len());
    let counts = pieces(string, bits).map(|(_, bytes, bits)| ones_in(&bytes, bits));
    Ok(number::reply(counts.sum::<u64>()))
}

/// Without an end, the zero bits after the string count too.
pub(super) fn bitpos(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let is_wanted = match integer(args.at(1))? {
        0 => false,
        1 => true,
        _ => return Err(Reply::error("ERR The bit argument must be 1 or 0.")),
    };
    let range = || match args.from(2) {
        [] => Ok((0, None, Unit::Byte)),
        [start] => Ok((integer(start)?, None, Unit::Byte)),
        [start, end] => Ok((integer(start)?, Some(integer(end)?), Unit::Byte)),
        [start, end, unit] => {
            let (start, unit) = (integer(start)?, Unit::parse(unit)?);
            Ok((start, Some(integer(end)?), unit))
        }
        _ => Err(SYNTAX),
    };
    let Some((string, (start, end, unit))) = string_and_range(reader, args.at(0), range())? else {
        return Ok(Reply::Integer(if is_wanted { -1 } else { 0 }));
    };
    let bits = unit.range(|length| clamped(start, end.unwrap_or(-1), length), string.len());
    let place = pieces(string, bits.clone())
        .find_map(|(offset, bytes, bits)| Some(offset + first(&bytes, bits, is_wanted)?));
    let behind = (!is_wanted && end.is_none() && !bits.is_empty()).then_some(bits.end);
    Ok(place.or(behind).map_or(Reply::Integer(-1), number::reply))
}

/// Returns how many bits are set.
#[multiversion(targets("x86_64+avx2+popcnt", "x86_64+popcnt"))]
fn ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let in_word = |word: &[u8; 8]| u64::from(u64::from_ne_bytes(*word).count_ones());
    let in_byte = |byte: &u8| u64::from(byte.count_ones());
    // A check for overflow would prevent vector instructions.
    words.iter().map(in_word).fold(0, u64::wrapping_add) + rest.iter().map(in_byte).sum::<u64>()
}

/// Counts the set bits in a range.
fn ones_in(bytes: &[u8], bits: Range<usize>) -> u64 {
    if bits.is_empty() {
        return 0;
    }
    let bytes = &bytes[bits.start / 8..bits.end.div_ceil(8)];
    let (first, last) = (bytes[0], bytes[bytes.len() - 1]);
    // The bits before and after the range, in its first and last byte.
    let before = u16::from(first) << (bits.start % 8) & 0xff00;
    let after = match bits.end % 8 {
        0 => 0,
        kept => last << kept,
    };
    ones(bytes) - u64::from(before.count_ones() + after.count_ones())
}

/// Returns the position of the first set or clear bit in a range.
fn first(bytes: &[u8], bits: Range<usize>, is_set: bool) -> Option<usize> {
    if bits.is_empty() {
        return None;
    }
    let start = bits.start / 8;
    let bytes = &bytes[start..bits.end.div_ceil(8)];
    // Invert the bits if the search is for a zero, and clear those before the range.
    let flip = if is_set { 0 } else { 0xff };
    let head = (bytes[0] ^ flip) & (0xff >> (bits.start % 8));
    let (at, byte) = if head != 0 {
        (0, head)
    } else {
        let from = 1 + skippable(&bytes[1..], flip);
        let at = from + bytes[from..].iter().position(|byte| *byte != flip)?;
        (at, bytes[at] ^ flip)
    };
    let place = (start + at) * 8 + byte.leading_zeros() as usize;
    Some(place).filter(|place| *place < bits.end)
}

/// Returns the length of the leading blocks in which all bytes equal `filler`.
#[multiversion(targets("x86_64+avx2"))]
fn skippable(bytes: &[u8], filler: u8) -> usize {
    const BLOCK_BYTES: usize = 128;
    let mut skipped = 0;
    for block in bytes.as_chunks::<BLOCK_BYTES>().0 {
        if block.iter().fold(0, |bits, byte| bits | byte ^ filler) != 0 {
            break;
        }
        skipped += BLOCK_BYTES;
    }
    skipped
}
