//! WAL segment header: the owner, and the state needed once all earlier segments are compacted.
//!
//! ```text
//!     0  magic            8 bytes
//!     8  format version   u32
//!    12  crc32            u32, of the whole page with this field zero
//!    16  sequence         u64, of this segment; 1, 2, 3 … without a gap
//!    24  segment bytes    u64, the fixed length of the file
//!    32  salt             u64, random; seeds each batch's checksum and, from version 2 on, masks
//!                         its sequence number
//!    40  first batch      u64, the sequence number of the first batch in this segment
//!    48  base             term u64, index u64: the last entry of the log when this segment began
//!    64  hard state       term u64, vote: a length-prefixed node id
//!     …  node             a length-prefixed node id
//!     …  cluster          u8 whether known, u128
//!     …  zeros up to 4096
//! ```
//!
//! The header is durable before the file gets its segment name, and is immutable while it has it.

use std::path::Path;

use crate::disk::error::Error;
use crate::disk::fs::PAGE;
use crate::encoding::{self, Fields};
use crate::types::{ClusterId, EntryId, HardState, NodeId};

/// The header has the first page to itself, so that syncing a batch never rewrites it.
pub(super) const HEADER: usize = PAGE;

const MAGIC: [u8; 8] = *b"raftkvWL";
/// The format version of new segments. All earlier versions are read too.
pub(super) const VERSION: u32 = 2;
const CRC_AT: std::ops::Range<usize> = 12..16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) version: u32,
    pub(super) sequence: u64,
    pub(super) segment_bytes: u64,
    pub(super) salt: u64,
    pub(super) first_batch: u64,
    pub(super) base: EntryId,
    pub(super) hard_state: HardState,
    pub(super) node: NodeId,
    pub(super) cluster: Option<ClusterId>,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut page = Vec::with_capacity(HEADER);
        page.extend_from_slice(&MAGIC);
        page.extend_from_slice(&self.version.to_le_bytes());
        page.extend_from_slice(&[0; 4]);
        for field in [self.sequence, self.segment_bytes, self.salt, self.first_batch] {
            page.extend_from_slice(&field.to_le_bytes());
        }
        encoding::put_entry_id(&mut page, self.base);
        page.extend_from_slice(&self.hard_state.term.to_le_bytes());
        encoding::put_node(&mut page, self.hard_state.vote);
        encoding::put_node(&mut page, Some(self.node));
        encoding::put_cluster(&mut page, self.cluster);
        page.resize(HEADER, 0);
        let crc = crc32fast::hash(&page);
        page[CRC_AT].copy_from_slice(&crc.to_le_bytes());
        page
    }

    /// Decodes the header page. Every format keeps the version and the page's checksum at the same
    /// offsets, so a page of another version is not mistaken for corruption.
    pub(super) fn decode(segment: &[u8], path: &Path) -> Result<Self, Error> {
        let Some(page) = segment.get(..HEADER) else {
            return Err(Error::corrupt(path, segment.len() as u64, "segment header is truncated"));
        };
        if page[..8] != MAGIC {
            return Err(Error::corrupt(path, 0, "bad magic number: not a raftkv log segment"));
        }
        let mut fields = Fields(&page[8..]);
        let (Some(version), Some(crc)) = (fields.u32(), fields.u32()) else {
            unreachable!("a page is longer than its first fields")
        };
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&page[..CRC_AT.start]);
        hasher.update(&[0; 4]);
        hasher.update(&page[CRC_AT.end..]);
        if hasher.finalize() != crc {
            return Err(Error::corrupt(path, 0, "header checksum mismatch"));
        }
        if !(1..=VERSION).contains(&version) {
            let reason =
                format!("unsupported segment version {version}; this build reads up to {VERSION}");
            return Err(Error::refused(path, reason));
        }
        Self::fields(version, &mut fields)
            .filter(|_| fields.0.iter().all(|byte| *byte == 0))
            .ok_or_else(|| Error::corrupt(path, 0, "the header is malformed"))
    }

    fn fields(version: u32, fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
            version,
            sequence: fields.u64()?,
            segment_bytes: fields.u64()?,
            salt: fields.u64()?,
            first_batch: fields.u64()?,
            base: fields.entry_id()?,
            hard_state: HardState { term: fields.u64()?, vote: fields.node()? },
            node: fields.node()??,
            cluster: fields.cluster()?,
        })
    }

    /// Masks or unmasks the sequence number in a batch header, so that a client's value cannot
    /// imitate a later batch.
    pub(super) fn mask(&self, sequence: u64) -> u64 {
        if self.version == 1 { sequence } else { sequence ^ self.salt }
    }

    /// Returns the file name: the sequence number and the base index, so that names sort in log
    /// order.
    pub(super) fn file_name(&self) -> String {
        format!("{:016x}-{:020}{EXTENSION}", self.sequence, self.base.index)
    }
}

const EXTENSION: &str = ".wal";

/// The numbers in a segment's file name. Paths are always rebuilt from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentName {
    pub(super) sequence: u64,
    pub(super) base: u64,
}

/// Parses a segment's file name. Returns `None` for another kind of file, and an error for a
/// malformed name.
pub(super) fn parse_name(name: &str) -> Option<Result<SegmentName, &'static str>> {
    let stem = name.strip_suffix(EXTENSION)?;
    let parsed = stem.split_once('-').and_then(|(sequence, base)| {
        let sequence = u64::from_str_radix(sequence, 16).ok()?;
        let base = base.parse().ok()?;
        // Only the canonical form is accepted.
        (format!("{sequence:016x}-{base:020}") == stem).then_some(SegmentName { sequence, base })
    });
    Some(parsed.ok_or("invalid segment name: expected SEQUENCE-INDEX.wal"))
}
