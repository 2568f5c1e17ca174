//! Keeps retransmitted entries off a stream that already carries them.
//!
//! Raft resends entries whose acknowledgement is late. On a slow link they are still queued, and
//! each copy would delay the next acknowledgement further. The stream is ordered, so the copies are
//! dropped and `prev` moves past them. The result is an ordinary AppendEntries: a follower that
//! lacks the entries rejects it, and after a rejection everything is sent in full.

use raftkv_storage::types::{Entry, EntryId, Index, Term};

/// The entries in `after + 1 ..= through` were sent in order by the leader of `term`.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    term: Term,
    after: Index,
    through: Index,
}

impl Sent {
    /// Removes the entries that were sent before, and records the others as sent.
    pub(crate) fn trim(&mut self, term: Term, prev: &mut EntryId, entries: &mut Vec<Entry>) {
        if term != self.term || !(self.after..=self.through).contains(&prev.index) {
            *self = Self { term, after: prev.index, through: prev.index };
        }
        let copies = entries.iter().take_while(|entry| entry.id.index <= self.through).count();
        if let Some(last) = entries.drain(..copies).next_back() {
            *prev = last.id;
        }
        self.through = entries.last().map_or(self.through, |entry| entry.id.index);
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::types::Payload;

    use super::*;

    #[test]
    fn only_entries_already_on_the_stream_are_dropped() {
        let mut sent = Sent::default();
        let mut send = |term, after, through| {
            let id = |index| EntryId { term: 1, index };
            let entry = |index| Entry { id: id(index), payload: Payload::Noop };
            let (mut prev, mut entries) = (id(after), (after + 1..=through).map(entry).collect());
            sent.trim(term, &mut prev, &mut entries);
            (prev.index, entries.len())
        };
        assert_eq!(send(1, 5, 8), (5, 3));
        assert_eq!(send(1, 5, 7), (7, 0));
        assert_eq!(send(1, 6, 10), (8, 2));
        assert_eq!(send(1, 4, 10), (4, 6), "an earlier start");
        assert_eq!(send(2, 4, 10), (4, 6), "another term");
        assert_eq!(send(2, 12, 13), (12, 1));
        assert_eq!(send(2, 10, 13), (10, 3), "a gap");
    }
}
