//! Stored log: replication of entries that are on the disk but no longer in memory.
//!
//! ```text
//!   dropped │ retained │     evicted     │ in memory
//!   ────────┼──────────┼─────────────────┼────────────
//!         floor     snapshot            base       last
//! ```
//!
//! With [`Raft::with_stored_log`], every server evicts entries soon after it has applied them, so
//! the log's length costs no memory. If a follower needs entries above the floor, the leader asks
//! its caller for a [`LogRead`], and sends the result like any other entries.
//!
//! The floor follows the snapshot, unless the leader retains older entries for a follower. After a
//! failed read it moves past the bad entries, which makes a new snapshot due to replace them.
//!
//! Evicted entries are committed, and their terms stay in memory. By Log Matching, an entry that is
//! read back with the expected index and term is the right one.

use std::collections::VecDeque;

use super::progress::ProgressState;
use crate::log::{size_of_entries, take_bytes};
use crate::message::Message;
use crate::{Entry, EntryId, Index, NodeId, Progress, Raft, RoleState, SnapshotMeta, Term};

/// A request to read entries from the disk. Pass the result to [`Raft::finish_log_read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct LogRead {
    /// The follower that needs them.
    pub follower: NodeId,
    /// The first index to read.
    pub from: Index,
    /// The last index that may be read. The read may stop earlier.
    pub through: Index,
}

/// The terms and sizes of the evicted entries.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Evicted {
    /// The disk holds all entries above this index.
    floor: Index,
    /// The last entry of each term and of each evicted chunk, with the bytes of the log up to it.
    /// The first is at or below the floor, and the last is the log's base.
    marks: VecDeque<(EntryId, usize)>,
}

impl Evicted {
    pub(crate) fn new(base: EntryId, total_bytes: usize, floor: Index) -> Self {
        Self { floor, marks: VecDeque::from([(base, total_bytes)]) }
    }

    pub(crate) fn floor(&self) -> Index {
        self.floor
    }

    /// Returns the last entry, and the bytes up to it.
    pub(crate) fn end(&self) -> (EntryId, usize) {
        *self.marks.back().expect("there is always a mark")
    }

    pub(crate) fn extend(&mut self, entries: &[Entry]) {
        for run in entries.chunk_by(|one, next| one.id.term == next.id.term) {
            let total_bytes = self.end().1.wrapping_add(size_of_entries(run));
            self.marks.push_back((run[run.len() - 1].id, total_bytes));
        }
    }

    pub(crate) fn raise_floor(&mut self, floor: Index) {
        self.floor = self.floor.max(floor);
        while self.marks.get(1).is_some_and(|(id, _)| id.index <= self.floor) {
            self.marks.pop_front();
        }
    }

    /// Returns the term at an index from the floor to the log's base.
    fn term_at(&self, index: Index) -> Option<Term> {
        let at = self.marks.partition_point(|(id, _)| id.index < index);
        self.marks.get(at).filter(|_| index >= self.floor).map(|(id, _)| id.term)
    }

    /// Returns the highest entry that is neither above the limit's index nor of a later term.
    pub(crate) fn highest_at_most(&self, limit: EntryId) -> Index {
        if self.term_at(limit.index).is_none_or(|term| term <= limit.term) {
            return limit.index;
        }
        let earlier = self.marks.iter().take_while(|(id, _)| id.term <= limit.term).last();
        earlier.map_or(self.floor.saturating_sub(1), |(id, _)| id.index)
    }

    /// Returns the bytes of the log up to the last mark at or below an index.
    fn bytes_through(&self, index: Index) -> usize {
        let after = self.marks.partition_point(|(id, _)| id.index <= index);
        self.marks[after.saturating_sub(1)].1
    }
}

/// The committed entries above the snapshot that were applied straight from the disk at start-up.
#[derive(Clone, Debug)]
pub struct Replayed {
    snapshot: Option<SnapshotMeta>,
    evicted: Evicted,
    /// The largest payload among the entries, in bytes.
    pub entry_bytes_max: usize,
    /// The largest size that the state has had during the replay, in bytes.
    pub state_bytes_max: u64,
    /// Copies of the entries that the caller still needs after the replay. Raft does not use them.
    pub kept: Vec<Entry>,
}

impl Replayed {
    /// Starts with no entries after this snapshot.
    pub fn after(snapshot: Option<SnapshotMeta>) -> Self {
        let last = snapshot.as_ref().map_or(EntryId::default(), |meta| meta.last);
        let evicted = Evicted::new(last, 0, last.index);
        Self { snapshot, evicted, entry_bytes_max: 0, state_bytes_max: 0, kept: Vec::new() }
    }

    /// Records the next entries, and the size of the state after them.
    pub fn extend(&mut self, entries: &[Entry], state_bytes: u64) {
        self.evicted.extend(entries);
        let sizes = entries.iter().map(|entry| entry.payload.size());
        self.entry_bytes_max = sizes.fold(self.entry_bytes_max, usize::max);
        self.state_bytes_max = self.state_bytes_max.max(state_bytes);
    }

    /// Returns the newest snapshot that is on the disk.
    #[must_use]
    pub fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_ref()
    }

    /// Returns the last entry that was replayed, or else that of the snapshot.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.evicted.end().0
    }
}

impl Raft {
    /// Makes a new server evict applied entries early, and replicate them from the disk. It must
    /// have been created from a state that ends at [`Replayed::last`].
    ///
    /// The caller must then perform [`Raft::take_log_reads`], call [`Raft::trim`] periodically, and
    /// keep the entries above [`Raft::log_floor`] on its disk.
    #[must_use]
    pub fn with_stored_log(mut self, replayed: Replayed) -> Self {
        assert!(replayed.last() == self.snapshot, "the state must end with the replayed entries");
        let Replayed { snapshot, evicted, .. } = replayed;
        let last = snapshot.as_ref().map_or(EntryId::default(), |meta| meta.last);
        if last == self.snapshot {
            self.log.track_evictions(last.index);
            return self;
        }
        if let Some(meta) = snapshot {
            self.configurations.prepend(last.index, meta.configuration);
        }
        (self.snapshot, self.applied_bytes) = (last, evicted.end().1);
        self.log.continue_evictions(evicted);
        self
    }

    /// Sets how many bytes a follower may be behind for the leader to retain entries that a
    /// snapshot covers: one limit for followers that respond, and one for silent ones.
    pub fn set_log_retention(&mut self, active_bytes: usize, silent_bytes: usize) {
        self.retention_bytes = (active_bytes, silent_bytes);
    }

    /// Returns the index up to which the disk may drop the log, once a durable snapshot covers it.
    #[must_use]
    pub fn log_floor(&self) -> Index {
        self.log.evicted().map_or(Index::MAX, Evicted::floor).min(self.snapshot.index)
    }

    /// Returns the bytes of the entries above [`Raft::log_floor`], rounded up.
    pub fn stored_log_bytes(&self) -> usize {
        self.bytes_after(self.log_floor())
    }

    fn bytes_after(&self, index: Index) -> usize {
        let before = self.log.evicted().map_or(0, |evicted| evicted.bytes_through(index));
        self.log.total_bytes().wrapping_sub(before)
    }

    /// Returns the index above which the log is retained for a follower, if it is.
    fn retained_for(&self, peer: &Progress, floor: Index) -> Option<Index> {
        let (active_bytes, silent_bytes) = self.retention_bytes;
        let is_active = peer.is_recently_active(&self.options);
        let bytes_max = if is_active { active_bytes } else { silent_bytes };
        // A follower that has not matched since the election may need everything above the floor,
        // but is only known to lack the entries after its probe.
        let (least, most) = if peer.match_index == 0 && peer.state() == ProgressState::Probe {
            (floor.min(peer.next_index - 1), peer.next_index - 1)
        } else {
            (peer.reaches(), peer.reaches())
        };
        let is_retained = least >= floor.max(peer.floor)
            && self.bytes_after(most) <= bytes_max
            && self.bytes_after(least) <= active_bytes.max(silent_bytes);
        is_retained.then_some(least)
    }

    /// Raises the floor as far as the followers allow, and drops the reads that they cannot use.
    pub(crate) fn release_stored(&mut self) {
        let Some(floor) = self.log.evicted().map(Evicted::floor) else { return };
        let mut needed = self.snapshot.index;
        if let RoleState::Leader(leader) = &self.role {
            let retained = leader.peers.values().filter_map(|peer| self.retained_for(peer, floor));
            needed = retained.fold(needed, Index::min);
        }
        self.log.raise_floor(needed);
        let RoleState::Leader(leader) = &mut self.role else { return };
        for peer in leader.peers.values_mut() {
            if peer.unsent_stored().is_empty() || !peer.is_recently_active(&self.options) {
                peer.stored = Vec::new();
            }
        }
    }

    /// Serves a follower whose next entry is not in memory: sends entries that were read, asks for
    /// a read, or sends the snapshot. Returns whether there may be more to send.
    pub(crate) fn send_stored(&mut self, to: NodeId) -> bool {
        let RoleState::Leader(leader) = &mut self.role else { return false };
        let Some(progress) = leader.peers.get_mut(&to) else { return false };
        let index = progress.next_index - 1;
        let evicted = self.log.evicted().filter(|_| index >= progress.floor);
        let Some(term) = evicted.and_then(|evicted| evicted.term_at(index)) else {
            self.send_snapshot(to);
            return false;
        };
        let entries = take_bytes(progress.unsent_stored().iter(), self.options.append_bytes_max);
        if entries.is_empty() {
            if !progress.is_reading && progress.is_recently_active(&self.options) {
                progress.is_reading = true;
                let (from, through) = (index + 1, self.log.base().index);
                self.log_reads.push(LogRead { follower: to, from, through });
            }
            return false;
        }
        let end = index + entries.len() as Index;
        progress.sent_append(end, size_of_entries(&entries));
        leader.eager.note_sent(to, end);
        let (prev, commit) = (EntryId { term, index }, self.commit_index);
        self.send(to, Message::AppendEntries { prev, entries, commit });
        true
    }

    /// Takes the reads that [`Raft::ready`] has asked for: at most one per follower at a time.
    pub fn take_log_reads(&mut self) -> Vec<LogRead> {
        std::mem::take(&mut self.log_reads)
    }

    /// Takes the result of a read: no entries if it failed.
    pub fn finish_log_read(&mut self, read: LogRead, entries: Vec<Entry>) {
        let Some(evicted) = self.log.evicted() else { return };
        let is_expected = |(index, entry): (Index, &Entry)| {
            entry.id.index == index && evicted.term_at(index) == Some(entry.id.term)
        };
        let is_valid = !entries.is_empty() && (read.from..).zip(&entries).all(is_expected);
        // Below the floor, the entries may have been dropped during the read.
        if !is_valid && read.from > evicted.floor {
            self.log.raise_floor(read.through);
        }
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.peers.get_mut(&read.follower)
        {
            progress.is_reading = false;
            progress.stored = if is_valid { entries } else { Vec::new() };
        }
    }
}
