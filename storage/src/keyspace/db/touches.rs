//! The latest changes that WATCH cannot see in a key's version, from feature level 7.
//!
//! A *touch* is the creation of a key, which may be deleted again, or a change of its deadline,
//! which keeps its version. SWAPDB touches a whole database, and the keys of a small one. WATCH
//! notes the number of touches so far, and EXEC looks for its keys among the later ones. From level
//! 11, EXEC also fails if some of those touches are no longer kept, or were never listed.
//!
//! ```text
//! touches = count u64 | touch u64*          the latest, oldest first
//! touch   = database, 4 bits | key position, 60 bits; all ones for the whole database,
//!           and one less for keys that are not listed
//! ```

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::encoding::{corrupt, read_u64};
use crate::keyspace::primitives::hash;

/// The touches per page. A page is the unit of copy-on-write.
const PAGE_TOUCHES: usize = 256;
/// The full pages that are kept: 131,072 touches, or 1 MiB.
const PAGES_MAX: usize = 512;

/// The key or the whole database that a change has affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Touch(u64);

impl Touch {
    pub(crate) fn of_key(db: DbIndex, position: u64) -> Self {
        Self(u64::from(db.get()) << hash::BITS | position)
    }

    pub(crate) fn of_database(db: DbIndex) -> Self {
        Self::of_key(db, (1 << hash::BITS) - 1)
    }

    /// Returns the touch that stands for any key of a database, even one that does not exist.
    pub(crate) fn of_unlisted_keys(db: DbIndex) -> Self {
        Self::of_key(db, (1 << hash::BITS) - 2)
    }
}

/// A bounded log of touches. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Touches {
    count: u64,
    full: Arc<VecDeque<Arc<Vec<Touch>>>>,
    open: Arc<Vec<Touch>>,
}

impl Touches {
    /// Returns the number of touches so far, including those that were dropped.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn push(&mut self, touch: Touch) {
        self.count = self.count.wrapping_add(1);
        Arc::make_mut(&mut self.open).push(touch);
        if self.open.len() == PAGE_TOUCHES {
            let full = Arc::make_mut(&mut self.full);
            if full.len() == PAGES_MAX {
                full.pop_front();
            }
            let next = Arc::new(Vec::with_capacity(PAGE_TOUCHES));
            full.push_back(std::mem::replace(&mut self.open, next));
        }
    }

    /// Returns the kept touches after the first `count`, newest first, with their numbers.
    pub(crate) fn since(&self, count: u64) -> impl Iterator<Item = (u64, Touch)> {
        (count..self.count).rev().zip(self.iter().rev())
    }

    /// Returns whether every touch after the first `count` is kept. A higher count than the log's
    /// own comes from another history.
    pub(crate) fn is_complete_since(&self, count: u64) -> bool {
        let kept = (self.full.len() * PAGE_TOUCHES + self.open.len()) as u64;
        self.count.checked_sub(count).is_some_and(|later| later <= kept)
    }

    /// Returns an upper bound of the length of [`Touches::since`].
    pub(crate) fn len_since(&self, count: u64) -> usize {
        self.count.saturating_sub(count).min(((PAGES_MAX + 1) * PAGE_TOUCHES) as u64) as usize
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = Touch> {
        self.full.iter().chain([&self.open]).flat_map(|page| page.iter().copied())
    }

    /// Encodes the log. The result is empty if there has been no touch.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let count = (self.count > 0).then_some(self.count);
        count.into_iter().chain(self.iter().map(|it| it.0)).flat_map(u64::to_le_bytes).collect()
    }

    pub(crate) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let (count, mut touches) = (read_u64(input)?, Self::default());
        while !input.is_empty() {
            touches.push(Touch(read_u64(input)?));
        }
        let kept = count.min((PAGES_MAX * PAGE_TOUCHES) as u64 + count % PAGE_TOUCHES as u64);
        if count == 0 || touches.count != kept {
            return Err(corrupt("the number of touched keys is wrong"));
        }
        Ok(Self { count, ..touches })
    }
}
