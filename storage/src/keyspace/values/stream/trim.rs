//! Stream trimming by MAXLEN or MINID, exact or approximate.
//!
//! With `~`, Redis removes only whole nodes of 100 entries. Here nodes are counted from the first
//! remaining entry, so trimming never removes too much and, within its LIMIT, leaves less than one
//! node extra. With DELREF or ACKED, `~` only enables the LIMIT, as in Redis.

use super::id::Id;

/// The entries in one node, for `~`: Redis' `stream-node-max-entries`.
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
}

impl Trim {
    /// Returns how many of `len` entries to remove. `before` counts the entries before an ID.
    pub(crate) fn count(&self, len: usize, before: impl Fn(Id) -> usize) -> usize {
        let wanted = match self.retain {
            Retain::Newest(retain) => {
                len.saturating_sub(usize::try_from(retain).unwrap_or(usize::MAX))
            }
            Retain::From(id) => before(id),
        };
        match self.approximate_limit {
            None => wanted,
            // A partial last node counts as whole.
            Some(most) if wanted.min(most) == len => len,
            Some(most) if self.references == References::Keep => {
                wanted.min(most) / NODE_ENTRIES * NODE_ENTRIES
            }
            Some(most) if most >= len => wanted,
            Some(most) => wanted.min(most / NODE_ENTRIES * NODE_ENTRIES),
        }
    }
}
