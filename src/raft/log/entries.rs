//! Chunked deque of log entries, which grows without moving its contents.
//!
//! A plain `VecDeque` reallocates when it is full, which stalls the event loop for hundreds of
//! milliseconds at half a million entries. This one allocates at most a chunk at a time.
//!
//! ```text
//!   chunks[0]           chunks[1]          chunks[2]
//!   ┌─────────┬───────┐ ┌────────────────┐ ┌──────┬ ┄ ┐
//!   │ removed │       │ │                │ │      │   ┆    CHUNK positions each
//!   └─────────┴───────┘ └────────────────┘ └──────┴ ┄ ┘
//!          removed                          removed + len
//! ```

use std::collections::VecDeque;
use std::ops::{Index, Range};

use crate::Entry;

/// Entries per chunk: some tens of kilobytes.
const CHUNK: usize = 1024;

/// Entries in order.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Entries {
    /// The first chunk lacks `removed` entries. Otherwise all but the last are full.
    chunks: VecDeque<Vec<Entry>>,
    /// Always less than [`CHUNK`].
    removed: usize,
    len: usize,
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, at: usize) -> Option<&Entry> {
        (at < self.len).then(|| &self[at])
    }

    pub(crate) fn last(&self) -> Option<&Entry> {
        self.get(self.len.checked_sub(1)?)
    }

    pub(crate) fn range(&self, range: Range<usize>) -> impl Iterator<Item = &Entry> {
        range.map(move |at| &self[at])
    }

    /// Returns the position of the first entry for which `is_before` is false, by binary search.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&Entry) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            if is_before(&self[middle]) { low = middle + 1 } else { high = middle }
        }
        low
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        if (self.removed + self.len).is_multiple_of(CHUNK) {
            self.chunks.push_back(Vec::new());
        }
        self.chunks.back_mut().expect("the last chunk has spare capacity").push(entry);
        self.len += 1;
    }

    /// Keeps the first `len` entries, and drops the rest.
    pub(crate) fn truncate(&mut self, len: usize) {
        assert!(len <= self.len, "position must be within the queue");
        let end = self.removed + len;
        self.chunks.truncate(end.div_ceil(CHUNK));
        if !end.is_multiple_of(CHUNK) {
            let before = self.removed_from(end / CHUNK);
            self.chunks[end / CHUNK].truncate(end % CHUNK - before);
        }
        self.len = len;
    }

    /// Removes the first `count` entries, and returns them in chunks.
    pub(crate) fn cut_off(&mut self, count: usize) -> VecDeque<Vec<Entry>> {
        assert!(count <= self.len, "position must be within the queue");
        let end = self.removed + count;
        let before = self.removed_from(end / CHUNK);
        let left = self.chunks.split_off(end / CHUNK);
        let mut cut = std::mem::replace(&mut self.chunks, left);
        (self.removed, self.len) = (end % CHUNK, self.len - count);
        if let Some(first) = self.chunks.front_mut() {
            cut.push_back(first.drain(..self.removed - before).collect());
        }
        cut
    }

    /// Returns how many entries were removed from the start of a chunk.
    fn removed_from(&self, chunk: usize) -> usize {
        if chunk == 0 { self.removed } else { 0 }
    }
}

impl Index<usize> for Entries {
    type Output = Entry;

    #[inline]
    fn index(&self, at: usize) -> &Entry {
        let position = self.removed + at;
        let chunk = position / CHUNK;
        &self.chunks[chunk][position % CHUNK - self.removed_from(chunk)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntryId, Payload};

    fn indexes(entries: &Entries) -> Vec<u64> {
        entries.range(0..entries.len()).map(|entry| entry.id.index).collect()
    }

    /// Shortens the deque at both ends, around chunk boundaries, and then appends again.
    #[test]
    fn it_is_a_queue() {
        let entry = |index| Entry { id: EntryId { term: 1, index }, payload: Payload::Noop };
        let ends = [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, 2 * CHUNK + 5];
        for len in ends {
            for (cut, again) in ends.iter().flat_map(|cut| ends.map(|again| (*cut, again))) {
                let (mut entries, mut expected) = (Entries::default(), VecDeque::new());
                let cuts = [cut.min(len), again.min(len - cut.min(len))];
                for index in 0..len as u64 {
                    entries.push(entry(index));
                    expected.push_back(index);
                }
                for cut in cuts {
                    let removed: Vec<Entry> = entries.cut_off(cut).into_iter().flatten().collect();
                    let removed: Vec<u64> = removed.iter().map(|entry| entry.id.index).collect();
                    assert_eq!(removed, expected.drain(..cut).collect::<Vec<_>>());
                    assert_eq!(expected, indexes(&entries));
                }
                let kept = entries.len() / 2;
                entries.truncate(kept);
                expected.truncate(kept);
                for index in 0..3 {
                    entries.push(entry(index));
                    expected.push_back(index);
                }
                assert_eq!(expected, indexes(&entries));
                assert_eq!(entries.last(), Some(&entry(2)));
                entries.truncate(0);
                assert_eq!((entries.len(), entries.get(0)), (0, None));
                entries.push(entry(7));
                assert_eq!(indexes(&entries), [7]);
            }
        }
    }
}
