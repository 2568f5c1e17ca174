//! Expiry index: the keys of a database, or the fields of a hash, ordered by deadline. It is
//! copy-on-write, so a clone is O(1).

use super::relocation::Relocation;
use super::sequence::Sequence;

/// A set of (deadline, key) pairs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deadlines {
    /// Each entry is a big-endian deadline followed by the key.
    ordered: Sequence,
    /// The earliest deadline, cached because every log entry checks it.
    first: Option<u64>,
}

fn split(entry: &[u8]) -> (u64, &[u8]) {
    let (deadline, key) = entry.split_first_chunk().expect("an entry starts with its deadline");
    (u64::from_be_bytes(*deadline), key)
}

impl Deadlines {
    pub(crate) fn len(&self) -> usize {
        self.ordered.len()
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.first
    }

    /// Returns the bytes that count toward the memory limit.
    pub(crate) fn footprint(&self) -> usize {
        self.ordered.footprint()
    }

    /// Returns the pairs, earliest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.ordered.iter().map(|entry| split(entry.as_bytes()))
    }

    /// Returns whether a deadline is at or before `time`, in O(1).
    pub(crate) fn is_due(&self, time: u64) -> bool {
        self.first.is_some_and(|first| first <= time)
    }

    /// Returns the number of deadlines at or before `time`.
    pub(crate) fn count_due(&self, time: u64) -> usize {
        if !self.is_due(time) {
            return 0;
        }
        self.ordered.partition_point(|entry| split(entry).0 <= time)
    }

    /// Returns the keys whose deadlines are after `start`, and at or before `end`.
    pub(crate) fn due_between(&self, start: u64, end: u64) -> impl Iterator<Item = &[u8]> {
        let later = self.ordered.iter_from(self.count_due(start)).map(|it| split(it.as_bytes()));
        later.map_while(move |(deadline, key)| (deadline <= end).then_some(key))
    }

    /// Removes the pair with the earliest deadline.
    pub(crate) fn pop_first(&mut self) -> Option<(u64, Vec<u8>)> {
        let (deadline, key) = split(self.ordered.get(0)?.as_bytes());
        let key = key.to_vec();
        self.remove(0);
        Some((deadline, key))
    }

    /// Removes many `(deadline, key)` pairs at once.
    pub(crate) fn remove_all(&mut self, mut pairs: Vec<(u64, &[u8])>) {
        pairs.sort_unstable();
        self.ordered.remove_sorted(&pairs, |entry, pair| split(entry).cmp(pair));
        self.first = self.ordered.get(0).map(|entry| split(entry.as_bytes()).0);
    }

    #[inline]
    pub(crate) fn change(&mut self, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if old != new {
            self.replace(key, old, new);
        }
    }

    #[inline(never)]
    fn replace(&mut self, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if let Some(old) = old {
            let position = self.search(old, key);
            self.remove(position.expect("every deadline is in the expiry index"));
        }
        if let Some(new) = new
            && let Err(position) = self.search(new, key)
        {
            self.ordered.insert(position, &[&new.to_be_bytes(), key].concat());
            if position == 0 {
                self.first = Some(new);
            }
        }
    }

    fn search(&self, deadline: u64, key: &[u8]) -> Result<usize, usize> {
        let compare = |entry: &[u8]| split(entry).cmp(&(deadline, key));
        self.ordered.search_by_prefix(|other| other.cmp(&deadline), compare)
    }

    fn remove(&mut self, position: usize) {
        self.ordered.remove(position);
        if position == 0 {
            self.first = self.ordered.get(0).map(|entry| split(entry.as_bytes()).0);
        }
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        self.ordered.relocate(relocation);
    }
}
