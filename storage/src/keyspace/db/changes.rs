//! Change tracking: records the keys that log entries modify, for client-side cache invalidation.
//!
//! Recording costs one flag check while it is off. It may report an unchanged key, but never omits
//! a changed one. On overflow the record collapses to "all keys".
//!
//! Changes are always counted, to report the changes since the last snapshot. An entry that serves
//! blocked clients also follows its own changes, on every replica.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::keyspace::primitives::db_index::DbIndex;
use crate::types::Index;

/// The origin of a change that no client is responsible for.
pub const NOBODY: u64 = 0;

/// The most bytes that are recorded until they are taken, and the overhead of one key.
const BYTES_MAX: usize = 16 << 20;
const COST_BYTES: usize = 64;

/// A key that was changed or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key, or `None` for all keys.
    pub key: Option<Bytes>,
    /// The ID of the client that made the change, or [`NOBODY`].
    pub origin: u64,
}

/// The changes in a list that belong to one log entry. They follow those of the previous span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The position after its last change.
    pub end: usize,
    /// The index of the entry. The span may also hold changes of earlier entries.
    pub index: Index,
    /// Whether a command has flushed or swapped a database. Otherwise a change of all keys only
    /// means that the changed keys are unknown, as after the installation of a snapshot.
    pub has_flush: bool,
}

/// A changed key and its database. The database is `None` if WATCH ignores the change.
pub(crate) type Followed = (Option<DbIndex>, Bytes);

/// The changes since they were last taken.
#[derive(Debug, Default)]
pub struct Changes {
    is_enabled: bool,
    origin: u64,
    /// The origins of the later requests that share the entry.
    later_origins: VecDeque<u64>,
    list: Vec<Change>,
    bytes: usize,
    /// Whether `list` includes a flush or a swap of databases.
    has_flush: bool,
    count: u64,
    /// While an entry serves blocked clients: the changed keys that it has yet to examine.
    followed: Option<VecDeque<Followed>>,
}

impl Changes {
    /// Returns the tracker for an offloaded entry. It always records, because a client may enable
    /// tracking in the meantime.
    pub(super) fn offload(&self) -> Self {
        Self { is_enabled: true, count: self.count, ..Self::default() }
    }

    /// Turns recording on or off.
    pub fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    /// Sets the client that later changes are attributed to, and returns the previous one.
    pub fn attribute(&mut self, origin: u64) -> u64 {
        self.later_origins.clear();
        std::mem::replace(&mut self.origin, origin)
    }

    /// Sets the client of each request in the next entry, in order.
    pub fn attribute_parts(&mut self, origins: impl Iterator<Item = u64>) {
        self.later_origins.clear();
        self.later_origins.extend(origins);
        self.begin_part();
    }

    pub(crate) fn begin_part(&mut self) {
        self.origin = self.later_origins.pop_front().unwrap_or(NOBODY);
    }

    /// Records that any key may have changed.
    pub fn note_all(&mut self) {
        if self.is_enabled {
            self.add(None, NOBODY);
        }
    }

    /// Records that all keys were replaced, and resets the count.
    pub fn reset(&mut self) {
        self.note_all();
        self.count = 0;
    }

    /// Returns the number of key changes that commands have made. As in Redis, expiry and consumer
    /// group metadata do not count.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Restores the count after a rollback. Recorded keys stay: naming too many is harmless.
    pub(super) fn rewind(&mut self, count: u64) {
        self.count = count;
    }

    /// Takes the recorded changes, in order.
    #[must_use]
    pub fn take(&mut self) -> Vec<Change> {
        (self.bytes, self.has_flush) = (0, false);
        std::mem::take(&mut self.list)
    }

    /// Moves the recorded changes to the end of `list`, and returns their span. No entry after
    /// `index` may have been applied.
    pub fn drain_into(&mut self, list: &mut Vec<Change>, index: Index) -> Span {
        list.append(&mut self.list);
        self.bytes = 0;
        Span { end: list.len(), index, has_flush: std::mem::take(&mut self.has_flush) }
    }

    /// Starts or stops queueing the keys that the current entry changes.
    pub(crate) fn follow(&mut self, is_wanted: bool) {
        self.followed = is_wanted.then(VecDeque::new);
    }

    /// Takes the next key of that queue. A key may occur more than once.
    pub(crate) fn next_followed(&mut self) -> Option<Followed> {
        self.followed.as_mut()?.pop_front()
    }

    /// Records that a command has changed a key.
    #[inline(always)]
    pub(super) fn note(&mut self, db: Option<DbIndex>, key: &[u8]) {
        self.count += 1;
        if let Some(followed) = &mut self.followed {
            followed.push_back((db, Bytes::copy_from_slice(key)));
        }
        if self.is_enabled && self.bytes <= BYTES_MAX {
            self.add(Some(Bytes::copy_from_slice(key)), self.origin);
        }
    }

    /// Records a flush of this many keys, or a swap of databases.
    pub(super) fn note_flush(&mut self, keys: usize) {
        self.count += keys as u64;
        self.has_flush |= self.is_enabled;
        self.note_all();
    }

    pub(super) fn note_expiry(&mut self, key: &[u8]) {
        if self.is_enabled {
            self.add(Some(Bytes::copy_from_slice(key)), NOBODY);
        }
    }

    fn add(&mut self, key: Option<Bytes>, origin: u64) {
        if self.bytes > BYTES_MAX {
            return;
        }
        self.bytes += COST_BYTES + key.as_ref().map_or(0, Bytes::len);
        if self.bytes > BYTES_MAX {
            self.list = vec![Change { key: None, origin: NOBODY }];
        } else {
            self.list.push(Change { key, origin });
        }
    }
}
