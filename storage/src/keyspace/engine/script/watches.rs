//! WATCH inside a joined batch. No other client runs between such a WATCH and its transaction, so
//! only the pipeline's own writes can abort it.
//!
//! All writes of one entry give a key the same version. If the entry has written a key before its
//! WATCH, a further write is therefore detected by the key's name and database.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::host::Host;
use crate::keyspace::commands::internal::watch::{is_unchanged, token};
use crate::keyspace::primitives::db_index::DbIndex;

/// The keys that are watched for the next transaction.
#[derive(Debug, Default)]
pub(super) struct Watches {
    keys: BTreeMap<Bytes, Vec<Watch>>,
}

#[derive(Debug)]
struct Watch {
    db: DbIndex,
    token: Vec<u8>,
    /// Whether this entry had written the key before the WATCH.
    was_written: bool,
    /// Whether the key has been written since.
    is_written: bool,
}

impl Watches {
    /// Watches keys of the selected database.
    pub(super) fn add(&mut self, keys: &[&[u8]], host: &Host<'_>) {
        for key in keys {
            let (db, token) = (host.db(), token(&host.writer.reader(), key));
            let was_written = host.writer.get(key).is_some()
                && token.starts_with(&host.writer.index.to_le_bytes());
            let watches = self.keys.entry(Bytes::copy_from_slice(key)).or_default();
            if watches.iter().all(|watch| watch.db != db) {
                watches.push(Watch { db, token, was_written, is_written: false });
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Notes that a command has changed a key, and will not be rolled back.
    pub(super) fn note_changes(&mut self, db: DbIndex, key: &[u8]) {
        for watch in self.keys.get_mut(key).into_iter().flatten().filter(|it| it.db == db) {
            watch.is_written = true;
        }
    }

    /// Ends all watches, and returns whether one of their keys has changed.
    pub(super) fn end(&mut self, host: &Host<'_>) -> bool {
        let keys = std::mem::take(&mut self.keys);
        let index = host.writer.index;
        let has_changed = |key: &[u8], Watch { db, token, was_written, is_written }: &Watch| {
            let reader = host.writer.reader().select(*db);
            // From level 7 the token tells whether a swap came before or after the WATCH.
            let is_swapped = !reader.cluster.level.has_touch_log()
                && reader.cluster.swapped_at[usize::from(db.get())] == index;
            *was_written && (*is_written || is_swapped) || !is_unchanged(&reader, &[[key, token]])
        };
        keys.iter().any(|(key, watches)| watches.iter().any(|watch| has_changed(key, watch)))
    }
}
