//! Learner capacity: keeps from a learner the data and the entries that it cannot hold.
//!
//! The cluster's limits follow the voters alone, so they may exceed a learner's own.
//!
//! | Learner | The leader sends |
//! |---|---|
//! | Has not reported its limits, is too old, or is too small for the data | Heartbeats only |
//! | Is behind an entry that it would reject, or a time of too much data | A later snapshot |
//! | Any other | The log |
//!
//! A learner that is too small learns it from the leader's report, and stops serving.

use std::collections::VecDeque;

use raftkv_raft::{Raft, Replayed, Role};
use raftkv_storage::health::Alarm;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::types::{Entry, Index};

use super::memory::explain_shortage;
use crate::state_machine::applier::Applier;
use crate::state_machine::peers::{Peers, holds};

/// No setting makes a node reject an entry of this size.
const ENTRY_BYTES_ALWAYS_ACCEPTED: usize = 1 << 20;

/// The maxima of a size over every suffix of the log, rounded up by at most a fifteenth. Sizes
/// decrease by a sixteenth or more from one element to the next, so there are few.
#[derive(Debug, Default)]
struct Peaks(VecDeque<(Index, u64)>);

impl Peaks {
    fn record(&mut self, index: Index, bytes: u64) {
        while self.0.pop_back_if(|(_, peak)| *peak <= bytes).is_some() {}
        match self.0.back_mut() {
            Some((last, peak)) if bytes > *peak - *peak / 16 => *last = index.max(*last),
            _ => self.0.push_back((index, bytes)),
        }
    }

    /// Returns the last index at which the size exceeded a limit.
    fn last_above(&self, limit: u64) -> Option<Index> {
        self.0.iter().take_while(|(_, peak)| *peak > limit).map(|(index, _)| *index).max()
    }
}

/// Every replica keeps this state, because any voter may become the leader.
#[derive(Debug, Default)]
pub(super) struct Learners {
    data_bytes: Peaks,
    entry_bytes: Peaks,
    had_learners: bool,
}

impl Learners {
    pub(super) fn new(raft: &Raft) -> Self {
        let mut learners = Self::default();
        learners.note_entries(raft.unapplied());
        learners
    }

    /// Records the peaks of the entries that were applied before the replica started.
    pub(super) fn note_replayed(&mut self, replayed: &Replayed) {
        let (last, later) = (replayed.last().index, std::mem::take(&mut self.entry_bytes));
        self.data_bytes.record(last, replayed.state_bytes_max);
        self.note_entry(last, replayed.entry_bytes_max);
        later.0.into_iter().for_each(|(index, bytes)| self.entry_bytes.record(index, bytes));
    }

    pub(super) fn note_entries<'a>(&mut self, entries: impl Iterator<Item = &'a Entry>) {
        entries.for_each(|entry| self.note_entry(entry.id.index, entry.payload.size()));
    }

    /// Records the size of an entry. A leader calls it before the entry is first sent.
    pub(super) fn note_entry(&mut self, index: Index, bytes: usize) {
        if bytes > ENTRY_BYTES_ALWAYS_ACCEPTED {
            self.entry_bytes.record(index, bytes as u64);
        }
    }

    /// Records the size of the data, and on a leader decides what each learner is sent.
    pub(super) fn advance(&mut self, raft: &mut Raft, applier: &Applier, peers: &Peers) {
        let keyspace = applier.keyspace();
        self.data_bytes.record(applier.applied(raft), keyspace.used_memory());
        if raft.role() != Role::Leader {
            return;
        }
        // Run once more after the last learner is promoted, to clear its replication floor.
        let has_learners = !raft.configuration().learners.is_empty();
        if !std::mem::replace(&mut self.had_learners, has_learners) && !has_learners {
            return;
        }
        let (smallest, last) = (peers.smallest_maxmemory(raft), raft.last().index);
        let required = peers.required_maxmemory(raft, keyspace.used_memory());
        raft.set_learner_floors(|id| {
            let Some(peer) = peers.get(id) else {
                return if peers.own().is_some() { Index::MAX } else { 0 };
            };
            let maxmemory = peer.report().settings.maxmemory;
            if peer.supported_level() < keyspace.cluster().level || !holds(maxmemory, required) {
                return Index::MAX;
            }
            // The margin spares a snapshot while the data hovers around the learner's limit.
            let data = self.data_bytes.last_above(maxmemory.saturating_add(maxmemory / 8));
            let data = data.filter(|_| !holds(maxmemory, smallest.unwrap_or(u64::MAX)));
            let limit = peer.report().entry_bytes_max as u64;
            let floor = data.map(|index| index + 1).max(self.entry_bytes.last_above(limit));
            floor.unwrap_or(0).min(last)
        });
    }
}

/// Returns an alarm for each learner that is too small, including this node.
pub(super) fn alarms(raft: &Raft, keyspace: &Keyspace, peers: &Peers) -> Vec<Alarm> {
    let alarm = |id, maxmemory, required| {
        let message = format!(
            "learner {id} receives no data, serves no reads and cannot be promoted: {}",
            explain_shortage(maxmemory, required)
        );
        Alarm::new("learner_too_small", Some(id).filter(|id| *id != raft.id()), message)
    };
    if let Some(required) = peers.own_shortage(raft) {
        let maxmemory = peers.own().unwrap_or_default().maxmemory;
        return vec![alarm(raft.id(), maxmemory, required)];
    }
    let required = peers.required_maxmemory(raft, keyspace.used_memory());
    let too_small = raft.configuration().learners.iter().filter_map(|id| {
        let maxmemory = peers.get(*id)?.report().settings.maxmemory;
        (!holds(maxmemory, required)).then(|| alarm(*id, maxmemory, required))
    });
    too_small.collect()
}
