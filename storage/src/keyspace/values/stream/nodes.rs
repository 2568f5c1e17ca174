//! The boundaries of the nodes in which Redis would store a stream's entries, for trimming with
//! `~`.
//!
//! Redis starts a new node when the last one has 100 entries, or when its listpack and the next
//! entry's fields together reach 4,096 bytes. Streams here have no such nodes, so this module
//! computes the listpack sizes, starting at the first remaining entry. The result depends only on
//! the entries, and is therefore the same after a snapshot is loaded.

use super::entries::{Entries, Entry};
use super::trim::NODE_ENTRIES;
use crate::keyspace::primitives::number::parse_i64;

/// Redis' `stream-node-max-bytes`.
const NODE_BYTES: usize = 4096;
/// The listpack's header and terminator, the node's two counts, and the end of its field names.
const EMPTY_NODE_BYTES: usize = 13;
/// About the most entries that one trim measures. It removes older ones without reading them.
const MEASURED_MAX: usize = 100 * NODE_ENTRIES;

/// The entries of a node that have been measured so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeSize {
    entries: usize,
    bytes: usize,
}

/// Returns the last node boundary at or before the position `end`. `node` is the measured part of
/// the first node, and becomes that of the node at the boundary.
pub(super) fn last_boundary(entries: &Entries, end: usize, node: &mut NodeSize) -> usize {
    let mut start = end.saturating_sub(MEASURED_MAX) / NODE_ENTRIES * NODE_ENTRIES;
    if start > 0 {
        *node = NodeSize::default();
    }
    let Some(mut first) = entries.get(start) else { return start };
    let next = start + node.entries;
    for (place, entry) in (next..=end).zip(entries.iter_from(next)) {
        if !node.has_space_for(&entry) {
            (start, first, *node) = (place, entry.clone(), NodeSize::default());
        }
        node.add(&entry, &first);
    }
    start
}

impl NodeSize {
    fn has_space_for(self, entry: &Entry<'_>) -> bool {
        let bytes = self.bytes + entry.texts().map(<[u8]>::len).sum::<usize>();
        self.entries == 0 || self.entries < NODE_ENTRIES && bytes < NODE_BYTES
    }

    /// Adds an entry. Redis stores its ID as a difference to the node's `first` entry, and omits
    /// its field names if they are the same as in that entry.
    fn add<'a>(&mut self, entry: &Entry<'a>, first: &Entry<'a>) {
        const FLAGS_BYTES: usize = 2;
        let names = |entry: &Entry<'a>| entry.texts().step_by(2);
        let fields = names(entry).count() as i64;
        let name_bytes = || integer_bytes(fields) + names(entry).map(text_bytes).sum::<usize>();
        if self.entries == 0 {
            self.bytes = EMPTY_NODE_BYTES + name_bytes();
        }
        let (id, base) = (entry.id(), first.id());
        self.bytes += FLAGS_BYTES
            + integer_bytes(id.ms.wrapping_sub(base.ms).cast_signed())
            + integer_bytes(id.sequence.wrapping_sub(base.sequence).cast_signed())
            + entry.texts().skip(1).step_by(2).map(text_bytes).sum::<usize>();
        // An entry ends with the number of its listpack elements.
        self.bytes += match names(entry).eq(names(first)) {
            true => integer_bytes(fields + 3),
            false => name_bytes() + integer_bytes(2 * fields + 4),
        };
        self.entries += 1;
    }
}

/// Returns the size of a listpack element. It is exact for texts that do not fill a node alone.
fn text_bytes(text: &[u8]) -> usize {
    let framing = match text.len() {
        0..64 => 2,
        64..126 => 3,
        _ => 4,
    };
    parse_i64(text).map_or(text.len() + framing, integer_bytes)
}

fn integer_bytes(number: i64) -> usize {
    match number {
        0..0x80 => 2,
        -0x1000..0x1000 => 3,
        -0x8000..0x8000 => 4,
        -0x80_0000..0x80_0000 => 5,
        -0x8000_0000..0x8000_0000 => 6,
        _ => 10,
    }
}
