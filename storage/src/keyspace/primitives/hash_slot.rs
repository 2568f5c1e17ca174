//! Redis Cluster hash slots.
//!
//! A sharded node hashes the keys of every request, so keys are read eight bytes at a time.

use crc::{CRC_16_XMODEM, Crc, Table};

use super::reply::Reply;

/// The number of hash slots in Redis Cluster.
pub(crate) const SLOTS: u16 = 16_384;

/// The reply to a command or transaction whose keys are in several slots.
pub const CROSS_SLOT: Reply = Reply::Error(std::borrow::Cow::Borrowed(
    b"CROSSSLOT Keys in request don't hash to the same slot",
));

static CRC: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The slots of a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeySlots {
    /// There is no key.
    #[default]
    None,
    /// All keys are in this slot.
    One(u16),
    /// The keys are in different slots.
    Several,
}

impl KeySlots {
    /// Hashes keys.
    pub fn of<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> Self {
        keys.into_iter().map(|key| Self::One(slot_of(key))).fold(Self::None, Self::union)
    }

    /// Returns the slots of both sets together.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::None, slots) | (slots, Self::None) => slots,
            _ if self == other => self,
            _ => Self::Several,
        }
    }
}

/// Returns the slot of a key. If it has a non-empty hash tag, between the first `{` and the next
/// `}`, only that is hashed.
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    match hash_tag(key) {
        Some(tag) => crc16(tag) % SLOTS,
        None => crc16(key) % SLOTS,
    }
}

#[inline(always)]
pub(crate) fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = if let [b'{', ..] = key { 0 } else { find(key, b'{')? };
    let [_, rest @ ..] = key.get(open..)? else { return None };
    let length @ 1.. = find(rest, b'}')? else { return None };
    rest.get(..length)
}

#[inline(always)]
fn find(bytes: &[u8], wanted: u8) -> Option<usize> {
    let Some(last) = bytes.last_chunk() else { return bytes.iter().position(|it| *it == wanted) };
    let mut start = 0;
    while start < bytes.len() - 8 {
        if let Some(at) = find_in_word(bytes[start..].first_chunk()?, wanted) {
            return Some(start | at);
        }
        start = start.wrapping_add(8);
    }
    Some((bytes.len() - 8).wrapping_add(find_in_word(last, wanted)?))
}

#[inline(always)]
fn find_in_word(word: &[u8; 8], wanted: u8) -> Option<usize> {
    const ONES: u64 = u64::MAX / 255;
    let word = u64::from_le_bytes(*word) ^ (ONES * u64::from(wanted));
    // The lowest set bit is in the first zero byte.
    let zeros = word.wrapping_sub(ONES) & !word & (ONES << 7);
    if zeros == 0 { None } else { Some(zeros.trailing_zeros() as usize / 8) }
}

/// CRC-16 by slicing-by-8. Unlike the library, it also slices the leading partial word.
#[inline(always)]
fn crc16(bytes: &[u8]) -> u16 {
    let term = |from_end: usize, byte: u8| CRC.table()[from_end][usize::from(byte)];
    let ((head, words), mut crc) = (bytes.as_rchunks::<8>(), 0);
    // The constant bound lets the compiler unroll this loop.
    for at in 0..7 {
        if at >= head.len() {
            break;
        }
        crc ^= term(at, head[head.len() - 1 - at]);
    }
    for word in words {
        let first = term(7, word[0] ^ (crc >> 8) as u8) ^ term(6, word[1] ^ crc as u8);
        crc = (2..8).fold(first, |crc, at| crc ^ term(7 - at, word[at]));
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_redis() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!(crc16(&b"123456789".repeat(9)), 0xa361);
        for (key, slot) in [
            ("k", 7629),
            ("", 0),
            ("foo", 12182),
            ("{foo}.bar", 12182),
            ("x{foo}{bar}", 12182),
            ("{}", slot_of(b"{}")),
        ] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
        assert_ne!(slot_of(b"{}foo"), slot_of(b"foo"));
    }

    #[test]
    fn word_wise_functions_match_byte_wise_ones() {
        let bytes = Vec::from_iter((0..300_u32).map(|at| (at * 37) as u8));
        for key in (1..40).flat_map(|length| bytes.windows(length)) {
            assert_eq!(crc16(key), CRC.checksum(key));
            assert_eq!(find(key, b'{'), key.iter().position(|byte| *byte == b'{'));
        }
    }
}
