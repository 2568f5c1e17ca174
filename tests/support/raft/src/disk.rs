//! In-memory Raft storage that loses unsynced writes in a crash.

use raftkv_raft::{Envelope, Recovered, Write};
use raftkv_types::{Configuration, Entry, EntryId, Index, Payload, SnapshotMeta};

/// The content of a disk: all state that a restart needs.
#[derive(Clone, Default, Hash)]
pub struct Image {
    pub recovered: Recovered,
}

/// One turn's write, and the messages that may be sent only after its sync.
#[derive(Clone, Hash)]
pub struct Pending {
    pub write: Write,
    pub promises: Vec<Envelope>,
}

/// A disk: the durable state, and the unsynced writes that a crash loses.
#[derive(Clone, Hash)]
pub struct Disk {
    pub durable: Image,
    pub pending: Vec<Pending>,
}

impl Image {
    pub fn new(recovered: Recovered) -> Self {
        Self { recovered }
    }

    /// Returns the state for a start, and then stores the duration of that server's lease grants.
    pub fn start(&mut self, pledge_us: u64) -> Recovered {
        let before = self.recovered.clone();
        self.recovered.pledged_us = before.pledged_us.max(pledge_us);
        before
    }

    pub fn last(&self) -> EntryId {
        self.recovered.entries.last().map_or(self.recovered.base, |entry| entry.id)
    }

    /// Returns whether the entry is in the log, or may be in its compacted prefix.
    pub fn may_have(&self, id: EntryId) -> bool {
        match id.index.checked_sub(self.recovered.base.index) {
            Some(0) => id == self.recovered.base,
            Some(at) => {
                self.recovered.entries.get(at as usize - 1).is_some_and(|entry| entry.id == id)
            }
            None => true,
        }
    }

    /// Returns whether the entry is in the log, or its index is within the snapshot.
    pub fn covers(&self, id: EntryId) -> bool {
        let snapshot = self.recovered.snapshot.as_ref();
        self.may_have(id) || snapshot.is_some_and(|meta| id.index <= meta.last.index)
    }

    /// Returns the ID of the entry at an index, from the log's base to its last entry.
    pub fn id_at(&self, index: Index) -> Option<EntryId> {
        match index.checked_sub(self.recovered.base.index)? {
            0 => Some(self.recovered.base),
            at => self.recovered.entries.get(at as usize - 1).map(|entry| entry.id),
        }
    }

    pub fn entries_above(&self, index: Index) -> &[Entry] {
        let skipped = index.saturating_sub(self.recovered.base.index) as usize;
        self.recovered.entries.get(skipped..).unwrap_or_default()
    }

    /// Returns the last configuration in the log or the snapshot, with its index.
    pub fn configuration(&self) -> Option<(Index, &Configuration)> {
        let Recovered { entries, snapshot, .. } = &self.recovered;
        let logged = entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Configuration(configuration) => Some((entry.id.index, configuration)),
            _ => None,
        });
        logged.or(snapshot.as_ref().map(|meta| (meta.last.index, &meta.configuration)))
    }

    pub fn write(&mut self, write: &Write) {
        if let Some(meta) = &write.snapshot {
            self.reset(meta);
        }
        if let Some(hard_state) = write.hard_state {
            self.recovered.hard_state = hard_state;
        }
        self.recovered.is_recovering &= !write.recovered;
        let Some(first) = write.entries.first() else { return };
        // The log may have been compacted past some of these entries while their write was pending.
        let base = self.recovered.base.index;
        let kept = first.id.index.saturating_sub(base + 1) as usize;
        assert!(kept <= self.recovered.entries.len(), "entries are written without a gap");
        self.recovered.entries.truncate(kept);
        let above = write.entries.iter().filter(|entry| entry.id.index > base);
        self.recovered.entries.extend(above.cloned());
    }

    /// Stores the server's own snapshot, and compacts the log, keeping two trailing entries.
    pub fn compact(&mut self, meta: &SnapshotMeta) {
        let holds_it = self.may_have(meta.last);
        self.recovered.snapshot = Some(meta.clone());
        if !holds_it {
            // The applied entries have not all reached this log yet, so it is not compacted.
            return;
        }
        let recovered = &mut self.recovered;
        let cut = meta.last.index.saturating_sub(2).saturating_sub(recovered.base.index) as usize;
        if let Some(last_cut) = cut.checked_sub(1) {
            recovered.base = recovered.entries[last_cut].id;
            recovered.entries.drain(..cut);
        }
    }

    /// Discards the log if it lacks the snapshot's last entry, as every start does.
    pub fn restart(&mut self) {
        let snapshot = self.recovered.snapshot.clone();
        if let Some(meta) = snapshot.filter(|meta| !self.may_have(meta.last)) {
            self.reset(&meta);
        }
    }

    fn reset(&mut self, meta: &SnapshotMeta) {
        self.recovered.snapshot = Some(meta.clone());
        self.recovered.base = meta.last;
        self.recovered.entries.clear();
    }
}
