//! Origins: finds the local client of a forwarded write, when its entry is applied.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::dedup::DedupId;

/// The most requests that are remembered after their slot was reused.
const DISPLACED_MAX: usize = 4096;

/// The IDs and the clients of this node's forwarded requests.
#[derive(Debug, Default)]
pub(super) struct ForwardedOrigins {
    /// The last request of each slot.
    latest: BTreeMap<u16, (DedupId, u64)>,
    /// The clients of earlier requests by session, sequence number and slot, and so oldest first.
    /// The leader's response frees a slot, and may arrive before this node applies the entry.
    displaced: BTreeMap<(u64, u64, u16), u64>,
}

impl ForwardedOrigins {
    /// Records a request. `is_observed` tells whether anybody needs the origins of changes.
    pub(super) fn insert(&mut self, id: DedupId, origin: u64, is_observed: bool) {
        let replaced = self.latest.insert(id.slot, (id, origin));
        if let Some((old, origin)) = replaced.filter(|_| is_observed) {
            self.displaced.insert((old.session, old.sequence, old.slot), origin);
            if self.displaced.len() > DISPLACED_MAX {
                self.displaced.pop_first();
            }
        }
    }

    /// Returns the client of a request, if this node has forwarded it.
    pub(super) fn get(&self, id: DedupId) -> Option<u64> {
        let (latest, origin) = self.latest.get(&id.slot)?;
        if (latest.session, latest.sequence) == (id.session, id.sequence) {
            return Some(*origin);
        }
        self.displaced.get(&(id.session, id.sequence, id.slot)).copied()
    }
}
