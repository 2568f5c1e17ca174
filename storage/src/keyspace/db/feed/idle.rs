//! Index of idle watchers by key and by prefix, so that a write costs nothing for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::event::Filter;
use crate::keyspace::primitives::db_index::DbIndex;

/// Identifies a watcher. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(pub(super) u64);

/// No set is empty.
type Groups = BTreeMap<Bytes, BTreeSet<WatcherId>>;

#[derive(Debug, Default)]
struct Database {
    by_key: Groups,
    by_prefix: Groups,
}

/// The watchers that have read all events.
#[derive(Debug, Default)]
pub(super) struct IdleWatchers {
    databases: [Database; DbIndex::COUNT as usize],
}

impl IdleWatchers {
    fn groups(&mut self, filter: &Filter) -> &mut Groups {
        let database = &mut self.databases[usize::from(filter.db.get())];
        if filter.is_prefix { &mut database.by_prefix } else { &mut database.by_key }
    }

    pub(super) fn insert(&mut self, id: WatcherId, filter: &Filter) {
        self.groups(filter).entry(filter.key.clone()).or_default().insert(id);
    }

    pub(super) fn remove(&mut self, id: WatcherId, filter: &Filter) {
        let groups = self.groups(filter);
        if groups.get_mut(&filter.key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            groups.remove(&filter.key);
        }
    }

    /// Removes the watchers of a key, and passes each to `each`.
    pub(super) fn take_matching(
        &mut self,
        db: DbIndex,
        key: &[u8],
        mut each: impl FnMut(WatcherId),
    ) {
        let Database { by_key, by_prefix } = &mut self.databases[usize::from(db.get())];
        by_key.remove(key).into_iter().flatten().for_each(&mut each);
        // The greatest entry up to `probe` is a prefix of it, or else shares all prefixes with it.
        let mut probe = key;
        while let Some((found, _)) =
            by_prefix.range::<[u8], _>((Bound::Unbounded, Bound::Included(probe))).next_back()
        {
            probe = &probe[..found.iter().zip(probe).take_while(|(a, b)| a == b).count()];
            by_prefix.remove(probe).into_iter().flatten().for_each(&mut each);
        }
    }

    /// Removes the watchers of a database.
    pub(super) fn take_all(&mut self, db: DbIndex) -> impl Iterator<Item = WatcherId> + use<> {
        let Database { by_key, by_prefix } =
            std::mem::take(&mut self.databases[usize::from(db.get())]);
        by_key.into_values().chain(by_prefix.into_values()).flatten()
    }
}
