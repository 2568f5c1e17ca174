//! In-memory Raft log: the most recent entries.
//!
//! By Log Matching (§5.3), two logs that agree on one entry agree on all earlier ones, so logs are
//! compared one [`EntryId`] at a time.
//!
//! ```text
//!   compacted │ trailing │ above the snapshot
//!   ──────────┼──────────┼──────────────────────────
//!          base          snapshot             last
//!
//!   base ≤ applied ≤ commit ≤ last;   terms never fall from one entry to the next
//! ```
//!
//! Raft reads entries only from memory, so no operation here can fail. The disk holds all entries
//! above the last snapshot. Applied entries are evicted before a snapshot covers them if the log
//! outgrows its memory limit, if every member has them on disk, or if the caller can read them back
//! (`stored.rs`); `base` is then above the snapshot.

mod entries;

use std::collections::VecDeque;

use entries::Entries;

use crate::replication::stored::Evicted;
use crate::{Entry, EntryId, Index, Options, Term};

/// The entries in memory. They follow `base`, the last entry that was compacted or evicted.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Log {
    base: EntryId,
    /// The last of `entries`, or else `base`.
    last: EntryId,
    entries: Entries,
    /// The bytes of all `entries`.
    bytes: usize,
    /// The bytes of the `entries` that a snapshot covers.
    trailing_bytes: usize,
    /// The last index and the bytes of each evicted batch that no snapshot fully covers yet.
    trimmed: VecDeque<(Index, usize)>,
    /// The sum of the bytes in `trimmed`.
    trimmed_bytes: usize,
    /// The bytes of all entries that were compacted or evicted.
    cut_bytes: usize,
    /// Present if evicted entries can be read back from the disk.
    evicted: Option<Evicted>,
}

/// The most bytes evicted in one batch, plus at most one entry. A whole batch counts as above the
/// snapshot until a snapshot covers its last entry.
const TRIM_BYTES: usize = 8 << 20;

/// Returns the size to which the log shrinks once every member has its entries. Only a new or
/// emptied member could use them, and a snapshot serves it too.
pub(crate) fn replicated_bytes_max(options: &Options) -> usize {
    options.memory_bytes / 64
}

/// Returns an entry's size for all byte limits: its payload plus its id.
fn size_of_entry(entry: &Entry) -> usize {
    size_of::<EntryId>() + entry.payload.size()
}

/// Returns the total size of the entries, as counted for byte limits.
pub(crate) fn size_of_entries(entries: &[Entry]) -> usize {
    entries.iter().map(size_of_entry).sum()
}

/// Returns the first entries, as many as fit in `bytes_max` but at least one.
pub(crate) fn take_bytes<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    bytes_max: usize,
) -> Vec<Entry> {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        let first = bytes == 0;
        bytes += size_of_entry(entry);
        first || bytes <= bytes_max
    };
    entries.take_while(fits).cloned().collect()
}

impl Log {
    fn empty(base: EntryId) -> Self {
        Self {
            base,
            last: base,
            entries: Entries::default(),
            bytes: 0,
            trailing_bytes: 0,
            trimmed: VecDeque::new(),
            trimmed_bytes: 0,
            cut_bytes: 0,
            evicted: None,
        }
    }

    /// Builds the log from the entries on disk. Discards them unless the log matches the snapshot's
    /// last entry.
    pub(crate) fn recover(base: EntryId, entries: Vec<Entry>, snapshot: EntryId) -> Self {
        assert!(base.index <= snapshot.index, "the log must not start after the snapshot");
        let mut log = Self::empty(base);
        for entry in entries {
            log.append(entry);
        }
        // A snapshot covers only committed entries, so a log that ends before its last entry, or
        // conflicts with it, is obsolete (Figure 13, rule 7).
        if log.term_at(snapshot.index) == Some(snapshot.term) {
            log.trailing_bytes = log.iter_to(snapshot.index).map(size_of_entry).sum();
        } else {
            log.reset(snapshot);
        }
        log
    }

    /// Starts to record the entries that are evicted. The disk holds all entries above `floor`.
    pub(crate) fn track_evictions(&mut self, floor: Index) {
        self.evicted = Some(Evicted::new(self.base, self.cut_bytes, floor));
    }

    /// As [`Log::track_evictions`], for a new log that follows entries which no snapshot covers.
    pub(crate) fn continue_evictions(&mut self, evicted: Evicted) {
        let (last, bytes) = evicted.end();
        assert!(last == self.base, "the log must follow the evicted entries");
        self.trimmed.push_back((last.index, bytes));
        (self.trimmed_bytes, self.cut_bytes, self.evicted) = (bytes, bytes, Some(evicted));
    }

    pub(crate) fn evicted(&self) -> Option<&Evicted> {
        self.evicted.as_ref()
    }

    /// Gives up reading back the entries up to this index.
    pub(crate) fn raise_floor(&mut self, floor: Index) {
        if let Some(evicted) = &mut self.evicted {
            evicted.raise_floor(floor);
        }
    }

    /// Returns the index above which all entries can be sent, from memory or from the disk.
    pub(crate) fn available_above(&self) -> Index {
        self.evicted().map_or(Index::MAX, Evicted::floor).min(self.base.index)
    }

    /// Returns the last compacted or evicted entry, which precedes the entries in memory.
    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the last entry.
    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes of all appended entries, including compacted but not truncated ones.
    pub(crate) fn total_bytes(&self) -> usize {
        self.cut_bytes.wrapping_add(self.bytes)
    }

    /// Returns the bytes of the entries that no snapshot contains yet, in memory or not.
    pub(crate) fn bytes_above_snapshot(&self) -> usize {
        self.trimmed_bytes + self.bytes - self.trailing_bytes
    }

    /// Returns the term of the entry at `index`; `None` below the base or beyond the last entry.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.last.index {
            return Some(self.last.term);
        }
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.entries.get(self.offset(index.checked_sub(1)?)?).map(|entry| entry.id.term)
    }

    /// Returns whether the log has an entry with this index and term.
    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Returns the position of the first of `entries` that the log lacks or conflicts with. Entries
    /// up to the base are committed, so they count as matching.
    pub(crate) fn first_unmatched(&self, entries: &[Entry]) -> Option<usize> {
        entries.iter().position(|entry| {
            entry.id.index > self.base.index && self.term_at(entry.id.index) != Some(entry.id.term)
        })
    }

    /// Returns the highest entry that is neither above the limit's index nor of a later term than
    /// it, or the base.
    ///
    /// Both sides use it for the conflict hint (end of §5.3). The follower skips its entries of
    /// later terms than the leader's `prev`, and the leader skips its entries of later terms than
    /// the hint. Finding the match then takes one round trip per conflicting term, not per entry.
    pub(crate) fn highest_at_most(&self, limit: EntryId) -> EntryId {
        let below = self
            .entries
            .partition_point(|entry| entry.id.index <= limit.index && entry.id.term <= limit.term);
        below.checked_sub(1).map_or(self.base, |at| self.entries[at].id)
    }

    /// As [`Log::highest_at_most`], for a follower's hint, which may be below the base.
    pub(crate) fn highest_match(&self, hint: EntryId) -> Index {
        let in_memory = hint.index.min(self.highest_at_most(hint).index);
        match self.evicted() {
            Some(evicted) if in_memory <= self.base.index => {
                evicted.highest_at_most(EntryId { index: in_memory, ..hint })
            }
            _ => in_memory,
        }
    }

    /// Adds an entry at the end.
    pub(crate) fn append(&mut self, entry: Entry) {
        let last = self.last();
        assert!(entry.id.index == last.index + 1, "log indexes must be consecutive");
        assert!(entry.id.term >= last.term, "terms must not decrease along the log");
        self.bytes += size_of_entry(&entry);
        self.last = entry.id;
        self.entries.push(entry);
    }

    /// Removes the entries at and after `from`. The caller must ensure that none is committed.
    pub(crate) fn truncate(&mut self, from: Index) {
        let at = self.offset(from - 1).expect("compacted entries cannot be truncated");
        let cut = self.entries.range(at..self.entries.len());
        self.bytes -= cut.map(size_of_entry).sum::<usize>();
        self.entries.truncate(at);
        self.last = self.entries.last().map_or(self.base, |entry| entry.id);
    }

    /// Returns the entries starting at `from`, as many as fit in `bytes_max` but at least one.
    pub(crate) fn entries_from(&self, from: Index, bytes_max: usize) -> Vec<Entry> {
        take_bytes(self.iter_from(from), bytes_max)
    }

    /// Returns the entries with `above < index ≤ to`.
    pub(crate) fn entries_between(&self, above: Index, to: Index) -> Vec<Entry> {
        let start = self.offset(above).expect("requested entries must not be compacted");
        let end = self.offset(to).expect("requested entries must not be compacted");
        self.entries.range(start..end).cloned().collect()
    }

    pub(crate) fn iter_from(&self, from: Index) -> impl Iterator<Item = &Entry> {
        let start = from.checked_sub(1).and_then(|above| self.offset(above));
        self.entries.range(start.unwrap_or(0)..self.entries.len())
    }

    fn iter_to(&self, to: Index) -> impl Iterator<Item = &Entry> {
        let end = self.offset(to).expect("requested entries must not be compacted");
        self.entries.range(0..end)
    }

    /// Removes the entries up to index `snapshot`, and returns those that were still in memory. The
    /// newest `trailing_bytes` of them stay, so that a slightly lagging follower needs no snapshot.
    /// `followers` are the indexes that the followers have reached: the entries that one lacks stay
    /// too, but only if all of them fit in `catch_up_bytes`.
    pub(crate) fn compact(
        &mut self,
        snapshot: Index,
        followers: impl Iterator<Item = Index>,
        options: &Options,
    ) -> VecDeque<Vec<Entry>> {
        while let Some((_, bytes)) = self.trimmed.pop_front_if(|(last, _)| *last <= snapshot) {
            self.trimmed_bytes -= bytes;
        }
        let Some(contained) = self.offset(snapshot) else { return VecDeque::new() };
        let mut kept = self.trail((contained, 0), 0, options.trailing_bytes);
        let behind = followers.filter_map(|index| self.offset(index));
        let mut behind: Vec<usize> = behind.filter(|offset| *offset < kept.0).collect();
        behind.sort_unstable_by_key(|offset| std::cmp::Reverse(*offset));
        for needed in behind {
            let reached = self.trail(kept, needed, options.catch_up_bytes);
            if reached.0 > needed {
                break;
            }
            kept = reached;
        }
        let (cut, trailing_bytes) = kept;
        self.trailing_bytes = trailing_bytes;
        self.cut_off(cut).0
    }

    /// Evicts some of the oldest entries up to `to`, while the log exceeds the limit for the entry:
    ///
    /// | Entry | Limit |
    /// |---|---|
    /// | needed by one of the `followers`, which have reached these indexes | `catch_up_bytes` |
    /// | at or below `replicated`, which every member has on disk | [`replicated_bytes_max`] |
    /// | any other | `memory_bytes` |
    ///
    /// Returns the evicted entries: none, if the log continues from a snapshot above `to`.
    pub(crate) fn trim(
        &mut self,
        to: Index,
        replicated: Index,
        followers: impl Iterator<Item = Index>,
        options: &Options,
    ) -> VecDeque<Vec<Entry>> {
        let Some(end) = self.offset(to) else { return VecDeque::new() };
        let needed = followers.filter_map(|index| self.offset(index)).min().unwrap_or(end);
        let replicated = self.offset(replicated).unwrap_or(0);
        let (mut at, mut forgotten) = (0, 0);
        while at < end && forgotten < TRIM_BYTES {
            let bytes_max = if at >= needed {
                options.catch_up_bytes.max(options.memory_bytes)
            } else if at < replicated {
                replicated_bytes_max(options)
            } else {
                options.memory_bytes
            };
            if self.bytes - forgotten <= bytes_max {
                break;
            }
            forgotten += size_of_entry(&self.entries[at]);
            at += 1;
        }
        let (cut, cut_bytes) = self.cut_off(at);
        let contained = cut_bytes.min(self.trailing_bytes);
        self.trailing_bytes -= contained;
        if cut_bytes > contained {
            self.trimmed.push_back((self.base.index, cut_bytes - contained));
            self.trimmed_bytes += cut_bytes - contained;
        }
        cut
    }

    /// Removes the first `count` entries, and returns them with their size in bytes.
    fn cut_off(&mut self, count: usize) -> (VecDeque<Vec<Entry>>, usize) {
        let Some(last) = count.checked_sub(1) else { return (VecDeque::new(), 0) };
        self.base = self.entries[last].id;
        let bytes = self.entries.range(0..count).map(size_of_entry).sum::<usize>();
        self.bytes -= bytes;
        self.cut_bytes = self.cut_bytes.wrapping_add(bytes);
        let cut = self.entries.cut_off(count);
        if let Some(evicted) = &mut self.evicted {
            cut.iter().for_each(|chunk| evicted.extend(chunk));
        }
        (cut, bytes)
    }

    /// Extends the retained entries, which start at offset `at` and total `bytes`, back to offset
    /// `least` or as far as `bytes_max` allows. Returns the new offset and total.
    fn trail(
        &self,
        (mut at, mut bytes): (usize, usize),
        least: usize,
        bytes_max: usize,
    ) -> (usize, usize) {
        while at > least {
            let more = bytes + size_of_entry(&self.entries[at - 1]);
            if more > bytes_max {
                break;
            }
            (at, bytes) = (at - 1, more);
        }
        (at, bytes)
    }

    /// Discards the whole log, which then continues after `base`, a snapshot's last entry.
    pub(crate) fn reset(&mut self, base: EntryId) {
        let evicted = self.evicted.as_ref().map(|_| Evicted::new(base, 0, base.index));
        *self = Self { evicted, ..Self::empty(base) };
    }

    /// Returns the position in `entries` of the entry after `index`; `None` below the base.
    fn offset(&self, index: Index) -> Option<usize> {
        usize::try_from(index.checked_sub(self.base.index)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Payload;

    fn log(base: EntryId, terms: &[Term]) -> Log {
        let entries = (base.index + 1..).zip(terms).map(|(index, term)| Entry {
            id: EntryId { term: *term, index },
            payload: Payload::Command(vec![0; 10].into()),
        });
        Log::recover(base, entries.collect(), base)
    }

    fn id(index: Index, term: Term) -> EntryId {
        EntryId { term, index }
    }

    #[test]
    fn the_term_below_the_base_is_unknown_and_at_the_base_known() {
        let log = log(id(5, 2), &[2, 3]);
        assert_eq!(log.term_at(4), None);
        assert_eq!(log.term_at(5), Some(2));
        assert_eq!(log.term_at(7), Some(3));
        assert_eq!(log.term_at(8), None);
        assert_eq!(log.term_at(Index::MAX), None);
        assert_eq!(
            super::Log::recover(EntryId::default(), vec![], EntryId::default()).term_at(0),
            Some(0)
        );
    }

    #[test]
    fn the_hint_skips_whole_terms() {
        let log = log(id(0, 0), &[1, 1, 4, 4, 6]);
        assert_eq!(log.highest_at_most(id(9, 5)), id(4, 4));
        assert_eq!(log.highest_at_most(id(9, 3)), id(2, 1));
        assert_eq!(log.highest_at_most(id(1, 9)), id(1, 1));
        assert_eq!(log.highest_at_most(id(9, 0)), id(0, 0));
    }

    #[test]
    fn a_batch_takes_at_least_one_entry_and_no_more_than_fit() {
        let log = log(id(0, 0), &[1, 1, 1, 1]);
        assert_eq!(log.entries_from(2, 0).len(), 1);
        assert_eq!(log.entries_from(2, 52).len(), 2);
        assert_eq!(log.entries_from(2, 1000).len(), 3);
        assert_eq!(log.entries_from(5, 1000).len(), 0);
    }

    #[test]
    fn compaction_keeps_what_trails_the_snapshot_by_little() {
        let mut log = log(id(0, 0), &[1, 1, 2, 2, 3]);
        let mut options = Options { trailing_bytes: 60, catch_up_bytes: 0, ..Options::default() };
        log.compact(4, [].into_iter(), &options);
        assert_eq!((log.base(), log.last()), (id(2, 1), id(5, 3)));
        assert_eq!((log.bytes(), log.bytes_above_snapshot()), (78, 26));
        options.trailing_bytes = 0;
        log.compact(5, [].into_iter(), &options);
        assert_eq!((log.base(), log.last()), (id(5, 3), id(5, 3)));
        assert_eq!((log.bytes(), log.bytes_above_snapshot()), (0, 0));
    }

    #[test]
    fn compaction_keeps_all_that_a_follower_misses_or_nothing() {
        let whole = log(id(0, 0), &[1; 6]);
        let options = Options { trailing_bytes: 0, catch_up_bytes: 60, ..Options::default() };
        let base_with = |followers: &[Index]| {
            let mut log = whole.clone();
            log.compact(5, followers.iter().copied(), &options);
            assert_eq!(log.bytes_above_snapshot(), 26);
            log.base().index
        };
        assert_eq!(base_with(&[]), 5);
        assert_eq!(base_with(&[6, 5, 4]), 4);
        assert_eq!(base_with(&[3]), 3);
        assert_eq!(base_with(&[2]), 5, "exceeds catch_up_bytes");
        assert_eq!(base_with(&[2, 0, 4, 3]), 3, "kept for the followers within the limit");
    }

    #[test]
    fn trim_evicts_entries_but_still_counts_their_bytes() {
        let mut log = log(id(0, 0), &[1; 8]);
        let options = Options { trailing_bytes: 26, memory_bytes: 100, ..Options::default() };
        log.compact(2, [].into_iter(), &options);
        assert_eq!((log.base().index, log.bytes(), log.bytes_above_snapshot()), (1, 182, 156));
        log.trim(3, 0, [].into_iter(), &options);
        assert_eq!((log.base().index, log.bytes()), (3, 130), "eviction stops at index 3");
        assert_eq!(log.bytes_above_snapshot(), 156);
        log.trim(8, 0, [8].into_iter(), &options);
        assert_eq!((log.base().index, log.bytes()), (5, 78));
        assert_eq!(log.bytes_above_snapshot(), 156);
        log.compact(4, [].into_iter(), &options);
        assert_eq!((log.base().index, log.bytes()), (5, 78), "entry 4 was already evicted");
        assert_eq!(log.bytes_above_snapshot(), 130, "entries 4 and 5 were evicted as one batch");
        log.compact(6, [].into_iter(), &options);
        assert_eq!((log.base().index, log.bytes_above_snapshot()), (5, 52));
    }

    #[test]
    fn trim_keeps_entries_for_a_lagging_follower_up_to_the_limit() {
        let whole = log(id(0, 0), &[1; 6]);
        let base_with = |catch_up_bytes, followers: &[Index]| {
            let mut log = whole.clone();
            let options = Options { memory_bytes: 52, catch_up_bytes, ..Options::default() };
            log.trim(6, 0, followers.iter().copied(), &options);
            log.base().index
        };
        assert_eq!(base_with(150, &[]), 4);
        assert_eq!(base_with(150, &[6, 3]), 3);
        assert_eq!(base_with(150, &[6, 0]), 1, "exceeds catch_up_bytes");
        assert_eq!(base_with(60, &[6, 3]), 4);
    }

    #[test]
    fn trim_evicts_replicated_entries_below_the_memory_limit() {
        let whole = log(id(0, 0), &[1; 8]);
        let options = Options { memory_bytes: 64 * 52, ..Options::default() };
        let base_with = |applied, replicated| {
            let mut log = whole.clone();
            log.trim(applied, replicated, [].into_iter(), &options);
            assert_eq!(log.bytes_above_snapshot(), 8 * 26);
            log.base().index
        };
        assert_eq!(base_with(8, 0), 0);
        assert_eq!(base_with(8, 3), 3, "a silent member lacks the rest");
        assert_eq!(base_with(4, 8), 4, "the rest is not applied");
        assert_eq!(base_with(8, 8), 6);
    }

    #[test]
    fn a_log_that_missed_its_snapshot_is_dropped() {
        let entries = log(id(0, 0), &[1, 1]).entries_between(0, 2);
        let behind = Log::recover(id(0, 0), entries.clone(), id(3, 1));
        assert_eq!((behind.base(), behind.last()), (id(3, 1), id(3, 1)));
        let other = Log::recover(id(0, 0), entries.clone(), id(2, 2));
        assert_eq!((other.base(), other.last()), (id(2, 2), id(2, 2)));
        let holds_it = Log::recover(id(0, 0), entries, id(1, 1));
        assert_eq!((holds_it.base(), holds_it.last()), (id(0, 0), id(2, 1)));
        assert_eq!(holds_it.bytes_above_snapshot(), 26);
    }
}
