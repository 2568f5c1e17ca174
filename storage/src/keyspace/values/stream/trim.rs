//! Stream trimming by MAXLEN or MINID, exact or approximate.
//!
//! With `~`, Redis removes only whole [nodes](super::nodes). Here nodes are counted from the first
//! remaining entry, so trimming never removes too much and, within its LIMIT, leaves less than one
//! node extra. With DELREF or ACKED, `~` only enables the LIMIT, as in Redis.

use super::id::Id;

/// The most entries in one node, for `~`: Redis' `stream-node-max-entries`.
pub(crate) const NODE_ENTRIES: usize = 100;

/// The entries to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retain {
    /// This many of the newest entries.
    Newest(u64),
    /// Entries with this ID or a higher one.
    From(Id),
}

/// How the deletion of an entry treats consumer groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum References {
    /// KEEPREF: its ID stays pending.
    #[default]
    Keep,
    /// DELREF: its ID is removed from all pending entries lists.
    Delete,
    /// ACKED: the entry stays unless all groups have read and acknowledged it.
    Acknowledged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) retain: Retain,
    /// Set for `~`: remove only whole nodes, and at most this many entries.
    pub(crate) approximate_limit: Option<usize>,
    pub(crate) references: References,
    /// Whether nodes are also limited in bytes, as they are from feature level 9.
    pub(crate) limits_node_bytes: bool,
}

impl Trim {
    /// Returns how many of `len` entries to remove, if every node has [`NODE_ENTRIES`]. `before`
    /// counts the entries before an ID.
    pub(crate) fn count(&self, len: usize, before: impl Fn(Id) -> usize) -> usize {
        self.count_by_nodes(len, before, |end| end / NODE_ENTRIES * NODE_ENTRIES)
    }

    /// As [`Trim::count`]. `boundary` rounds a position down to the start of its node.
    pub(super) fn count_by_nodes(
        &self,
        len: usize,
        before: impl Fn(Id) -> usize,
        boundary: impl FnOnce(usize) -> usize,
    ) -> usize {
        let wanted = match self.retain {
            Retain::Newest(retain) => {
                len.saturating_sub(usize::try_from(retain).unwrap_or(usize::MAX))
            }
            Retain::From(id) => before(id),
        };
        match self.approximate_limit {
            None => wanted,
            Some(_) if wanted == 0 => 0,
            // A partial last node counts as whole.
            Some(most) if wanted.min(most) == len => len,
            Some(most) if self.references == References::Keep => boundary(wanted.min(most)),
            Some(most) if most >= len.min(wanted.saturating_add(NODE_ENTRIES)) => wanted,
            Some(most) => wanted.min(boundary(most)),
        }
    }
}
