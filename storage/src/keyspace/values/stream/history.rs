//! Stream history counters, from which a consumer group's `entries-read` and `lag` follow.
//!
//! Lag is the number of entries not yet delivered to the group. It is unknown if XDEL may have
//! removed one of them.

use super::id::Id;

/// Counters over all entries that a stream has ever had.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    /// How many there were.
    pub(crate) added: u64,
    /// How many there are.
    pub(crate) left: u64,
    /// The first one that is there, or the smallest ID.
    pub(crate) first: Id,
    pub(crate) last: Id,
    /// The greatest one that was deleted by name.
    pub(crate) max_deleted: Id,
}

impl History {
    /// Returns whether entries may be missing from an ID on.
    fn has_gap_from(&self, id: Id) -> bool {
        let is_gap_inside = self.max_deleted >= self.first;
        self.left > 0 && self.max_deleted != Id::MIN && is_gap_inside && id <= self.max_deleted
    }

    /// Returns how many entries there ever were up to an ID, if that can be told.
    pub(crate) fn count_to(&self, id: Id) -> Option<i64> {
        // Counters are Redis' signed ones, also where somebody has set them beyond all reason.
        let counter = |count: u64| Some(count as i64);
        if self.added == 0 {
            return Some(0);
        }
        if id == self.last || self.left == 0 && id < self.last {
            return counter(self.added);
        }
        if id > self.last || self.max_deleted != Id::MIN && self.max_deleted >= self.first {
            return None;
        }
        let before = self.added.wrapping_sub(self.left);
        match id {
            id if id < self.first => counter(before),
            id if id == self.first => counter(before.wrapping_add(1)),
            _ => None,
        }
    }

    /// Returns the counter of a group that has been given the entry behind all that it had.
    pub(crate) fn read_one(&self, read: Option<i64>, id: Id) -> Option<i64> {
        match read {
            Some(read) if !self.has_gap_from(id) => Some(read.wrapping_add(1)),
            _ if self.added > 0 => self.count_to(id),
            read => read,
        }
    }

    /// Returns how many entries are ahead of a group, if that can be told.
    pub(crate) fn lag(&self, read: Option<i64>, last: Id) -> Option<i64> {
        let read = match read {
            _ if self.added == 0 => return Some(0),
            Some(read) if !self.has_gap_from(last) => read,
            _ => self.count_to(last)?,
        };
        Some((self.added as i64).wrapping_sub(read))
    }
}
