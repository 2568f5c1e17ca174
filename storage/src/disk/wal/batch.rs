//! WAL batch: the records of one sync, which are recovered atomically.
//!
//! ```text
//!   0         4         8                   16                 16 + length   next multiple of 8
//!   +---------+---------+-------------------+---------- - - ---+-------------+
//!   | length  | crc32   | masked sequence   | records          | zeros       |
//!   +---------+---------+-------------------+---------- - - ---+-------------+
//!        all little-endian; starts at a multiple of 8; length ≥ 24, so zeros are never a batch
//!
//!   crc32 of    salt | segment | offset | sequence | records | zeros | length
//! ```
//!
//! The checksum is seeded with the batch's position: the segment's random salt, its sequence number
//! and the file offset. Misplaced bytes and leftovers in a recycled file therefore fail it. A
//! client cannot forge a batch inside a value, because it does not know the salt, which also masks
//! the batch's sequence number.
//!
//! The batch header is stored last. Recovery ignores records that never got one.

use crc32fast::Hasher;

use super::header::Header;
use super::record;
use crate::encoding::Fields;

/// The size of the batch header.
pub(super) const HEAD: usize = 16;

/// The alignment of batches.
pub(super) const ALIGN: usize = 8;

/// The smallest batch: its header and one empty record.
pub(super) const SHORTEST: usize = HEAD + record::HEAD;

/// Rounds up to where the next batch may begin.
pub(super) fn align(offset: usize) -> usize {
    offset.next_multiple_of(ALIGN)
}

#[derive(Clone)]
pub(super) struct Checksum(Hasher);

impl Checksum {
    /// Seeds the checksum with the batch's position.
    pub(super) fn new(header: &Header, offset: usize, sequence: u64) -> Self {
        let mut hasher = Hasher::new();
        for seed in [header.salt, header.sequence, offset as u64, sequence] {
            hasher.update(&seed.to_le_bytes());
        }
        Self(hasher)
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Adds the alignment padding and the length.
    fn finish(mut self, length: usize) -> u32 {
        self.0.update(&[0; ALIGN][..align(length) - length]);
        self.0.update(&(length as u64).to_le_bytes());
        self.0.finalize()
    }

    /// Returns the header of the finished batch.
    pub(super) fn head(self, header: &Header, length: usize, sequence: u64) -> [u8; HEAD] {
        let bytes = u32::try_from(length).expect("a segment is shorter than 4 GiB");
        let mut head = [0; HEAD];
        head[..4].copy_from_slice(&bytes.to_le_bytes());
        head[4..8].copy_from_slice(&self.finish(length).to_le_bytes());
        head[8..].copy_from_slice(&header.mask(sequence).to_le_bytes());
        head
    }
}

/// A batch with a valid checksum.
#[derive(Debug)]
pub(super) struct WalBatch<'a> {
    pub(super) sequence: u64,
    pub(super) records: &'a [u8],
    /// The offset of the next batch.
    pub(super) end: usize,
}

/// The header of a possible batch. Only its length has been checked.
struct Candidate {
    length: usize,
    crc: u32,
    sequence: u64,
}

fn candidate(segment: &[u8], header: &Header, offset: usize) -> Result<Candidate, &'static str> {
    let mut fields = Fields(segment.get(offset..).unwrap_or_default());
    let (Some(length), Some(crc), Some(sequence)) = (fields.u32(), fields.u32(), fields.u64())
    else {
        return Err("batch header is truncated");
    };
    let length = length as usize;
    if length < record::HEAD {
        return Err("batch length is smaller than a record header");
    }
    if align(length) > fields.0.len() {
        return Err("batch length exceeds the segment");
    }
    Ok(Candidate { length, crc, sequence: header.mask(sequence) })
}

/// Returns whether a batch header with this sequence number is at an offset, regardless of its
/// records.
pub(super) fn is_begun(segment: &[u8], header: &Header, offset: usize, sequence: u64) -> bool {
    candidate(segment, header, offset).is_ok_and(|candidate| candidate.sequence == sequence)
}

/// Reads the batch at an offset, with any sequence number, or returns the reason why it is invalid.
/// `bytes` are the segment's bytes from that offset on.
pub(super) fn read<'a>(
    bytes: &'a [u8],
    header: &Header,
    offset: usize,
) -> Result<WalBatch<'a>, &'static str> {
    let Candidate { length, crc, sequence } = candidate(bytes, header, 0)?;
    let (records, end) = (&bytes[HEAD..HEAD + length], align(HEAD + length));
    let mut checksum = Checksum::new(header, offset, sequence);
    checksum.update(records);
    if bytes[HEAD + length..end].iter().any(|byte| *byte != 0) {
        return Err("batch padding is not zero");
    }
    if checksum.finish(length) != crc {
        return Err("batch checksum mismatch");
    }
    Ok(WalBatch { sequence, records, end: offset + end })
}

/// Searches for a valid batch after an invalid one whose sequence number should be `expected`.
/// Returns its offset.
///
/// It tries every aligned offset, and checksums only candidates whose sequence number is in range,
/// up to a few times the segment's size. Only crafted data exhausts that budget. The result is then
/// as if a batch was found, because refusing to start is the safe choice.
pub(super) fn find_later(
    segment: &[u8],
    header: &Header,
    bad: usize,
    expected: u64,
) -> Option<usize> {
    let mut budget = segment.len().saturating_mul(8);
    let most = (segment.len() / SHORTEST) as u64;
    let mut offset = align(bad + 1);
    while offset + SHORTEST <= segment.len() {
        if let Ok(candidate) = candidate(segment, header, offset)
            && candidate
                .sequence
                .checked_sub(expected)
                .is_some_and(|ahead| 0 < ahead && ahead <= most)
        {
            if read(&segment[offset..], header, offset).is_ok() || budget < candidate.length {
                return Some(offset);
            }
            budget -= candidate.length;
        }
        offset += ALIGN;
    }
    None
}
