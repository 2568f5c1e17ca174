//! The changes that arrive while requests of tracking clients are in flight.
//!
//! When such a request is answered, they tell whether a key has changed after the request read it.
//! Memory is bounded: once changes are dropped, any key counts as changed at that point.

use std::collections::HashMap;

use bytes::Bytes;
use raftkv_storage::keyspace::changes::NOBODY;
use raftkv_storage::types::Index;

/// The limits of one generation of keys. Two generations are kept.
const KEYS_MAX: usize = 8192;
const BYTES_MAX: usize = 4 << 20;

/// When and by whom a key was changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    /// The position among all recorded changes.
    sequence: u64,
    /// The change is in this log entry, or in an earlier one.
    pub(super) index: Index,
    pub(super) origin: u64,
}

/// The last change of a key, and the last one that has another origin.
type Stamps = [Option<Stamp>; 2];

#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    next_sequence: u64,
    newer: HashMap<Bytes, Stamps>,
    newer_bytes: usize,
    older: HashMap<Bytes, Stamps>,
    /// The last change in `older`, and the last one that was dropped.
    older_end: Option<Stamp>,
    dropped_end: Option<Stamp>,
    /// The last change of all keys.
    all: Option<Stamp>,
}

impl RecentChanges {
    /// Returns the position of the next change, for [`RecentChanges::since`].
    pub(super) fn position(&self) -> u64 {
        self.next_sequence
    }

    /// Records a change of one key, or of all keys.
    pub(super) fn record(&mut self, key: Option<&Bytes>, index: Index, origin: u64) {
        let stamp = Stamp { sequence: self.next_sequence, index, origin };
        let anonymous = Some(Stamp { origin: NOBODY, ..stamp });
        self.next_sequence += 1;
        let Some(key) = key else {
            self.all = anonymous;
            return;
        };
        let [last, other] = self.newer.entry(key.clone()).or_default();
        if last.is_none() {
            self.newer_bytes += key.len();
        }
        *other = last.replace(stamp).filter(|it| it.origin != origin).or(*other);
        if self.newer.len() >= KEYS_MAX || self.newer_bytes >= BYTES_MAX {
            std::mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
            self.newer_bytes = 0;
            self.dropped_end = std::mem::replace(&mut self.older_end, anonymous);
        }
    }

    /// Returns changes that may concern a key, from a position on. They include the key's last
    /// change, and for each client the last change that this client did not make.
    pub(super) fn since(&self, position: u64, key: &[u8]) -> impl Iterator<Item = Stamp> {
        let own = [&self.newer, &self.older].map(|keys| keys.get(key).copied().unwrap_or_default());
        let stamps = own.into_iter().flatten().chain([self.dropped_end, self.all]);
        stamps.flatten().filter(move |stamp| stamp.sequence >= position)
    }

    /// Frees the memory. No request may be in flight.
    pub(super) fn clear(&mut self) {
        *self = Self { next_sequence: self.next_sequence, ..Self::default() };
    }
}
