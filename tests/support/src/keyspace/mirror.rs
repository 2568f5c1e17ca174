//! Mirror: a copy of one database, started from a listing and updated only by watch events.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::feed::{Event, EventKind, EventValue};
use raftkv_storage::keyspace::{DbIndex, View, http};
use raftkv_storage::types::Index;

/// The version of each key, and its value if it is a string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mirror(BTreeMap<Bytes, (Index, Option<Bytes>)>);

impl Mirror {
    /// Lists a database, and returns it with its revision. Returns `None` while it stores expired
    /// keys, which a listing hides and whose events are still to come.
    pub fn list(view: &View, db: DbIndex) -> Option<(Self, Index)> {
        let mut keys = BTreeMap::<Bytes, _>::new();
        let revision = loop {
            let after = keys.last_key_value().map(|(key, _)| &key[..]);
            let batch = http::list(b"", after, http::PAGE_ITEMS_MAX, &[b"*"]).in_database(db);
            let reply = view.read(&batch.into_parts(EntryHeader::new(0, 0)).0, 0).remove(0);
            let (items, next) = http::listed(&reply).unwrap();
            keys.extend(items.into_iter().map(|item| (item.key, (item.version, item.value))));
            if next.is_none() {
                break http::revision(&reply).unwrap();
            }
        };
        let stored = view.databases().find(|size| size.db == db.get()).map_or(0, |size| size.keys);
        (stored == keys.len()).then_some((Self(keys), revision))
    }

    /// Applies an event. Returns false if it removes a key that does not exist.
    #[must_use]
    pub fn apply(&mut self, event: Event<'_>) -> bool {
        if event.kind != EventKind::Put {
            return self.0.remove(event.key).is_some();
        }
        let value = match event.value {
            EventValue::None => None,
            EventValue::Inline(value) => Some(Bytes::copy_from_slice(value)),
            EventValue::Shared(value) => Some(value.clone()),
            EventValue::Omitted => Some(Bytes::from_static(OMITTED)),
        };
        self.0.insert(Bytes::copy_from_slice(event.key), (event.position.revision, value));
        true
    }

    /// Describes the first key on which this differs from a listing.
    pub fn difference(&self, listed: &Self) -> Option<String> {
        let differs = |key: &&Bytes| match (self.0.get(*key), listed.0.get(*key)) {
            (Some((ours, Some(value))), Some((theirs, Some(long)))) if value == OMITTED => {
                ours != theirs || long.len() <= 8 << 10
            }
            (ours, theirs) => ours != theirs,
        };
        let key = self.0.keys().chain(listed.0.keys()).find(differs)?;
        Some(format!(
            "{key:?} is {:?} by the events, and {:?} as listed",
            self.0.get(key),
            listed.0.get(key)
        ))
    }
}

const OMITTED: &[u8] = b"(omitted)";
