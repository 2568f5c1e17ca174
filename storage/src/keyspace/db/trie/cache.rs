//! Keeps a store's [`CacheIndex`] in step with its items.

use std::sync::Arc;

use super::{Node, Store, child, find};
use crate::keyspace::db::cache::index::{CacheIndex, KeyState, Recency};
use crate::keyspace::db::cache::scope::KeyFilter;
use crate::keyspace::db::item::Item;

impl Store {
    /// Builds or drops the index. A new filter takes time in proportion to the number of keys.
    pub(crate) fn set_cache(&mut self, new: Option<(&Arc<KeyFilter>, &Arc<Recency>)>) {
        if self.cache.as_ref().map(|cache| &cache.filter) == new.map(|(filter, _)| filter) {
            return;
        }
        let old = self.cache.take();
        self.cache = new.map(|(filter, recency)| {
            CacheIndex::new(filter.clone(), recency.clone(), self.iter(), old.as_deref()).into()
        });
        self.footprint += self.cache.as_ref().map_or(0, |cache| cache.footprint());
        self.footprint -= old.map_or(0, |cache| cache.footprint());
    }

    /// Returns the first key at a position that may be evicted. Others may have the same hash.
    pub(crate) fn cache_item(&self, position: u64) -> Option<&Item> {
        let (cache, mut node, mut level) = (self.cache.as_ref()?, &self.root, 0);
        while let Node::Inner(children) = node {
            (node, level) = (&children[child(position, level)], level + 1);
        }
        let Node::Leaf(items) = node else { return None };
        let (Ok(first) | Err(first)) = find(items, position, b"", level);
        let mut colliding = items[first..].iter().take_while(|item| item.position == position);
        colliding.find(|item| cache.may_evict(item))
    }

    /// Updates the cache index after a write, given the key's states before and after. If `has_ttl`
    /// is the same in both, only the difference between their footprints matters.
    #[inline(always)]
    pub(super) fn update_cache(&mut self, position: u64, key: &[u8], states: [KeyState; 2]) {
        if self.cache.is_some() {
            self.update_index(position, key, states);
        }
    }

    #[inline(never)]
    fn update_index(&mut self, position: u64, key: &[u8], states: [KeyState; 2]) {
        let Some(cache) = self.cache.as_ref().filter(|cache| cache.covers(key)) else { return };
        let [before, after] = states.map(|state| cache.counted(state));
        if before == 0 && after == 0 {
            return;
        }
        let is_used = after > 0 || self.cache_item(position).is_some();
        if let Some(cache) = &mut self.cache {
            self.footprint -= cache.footprint();
            cache.follow(position, before, after, is_used);
            self.footprint += cache.footprint();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::db::cache::scope::CacheScope;
    use crate::keyspace::db::item::Written;
    use crate::keyspace::primitives::db_index::DbIndex;

    #[test]
    fn of_colliding_keys_only_the_cache_keys_are_offered() {
        let scope = CacheScope::default().with(CacheScope::PREFIXES, b"c").unwrap();
        let mut store = Store::default();
        let filter = scope.filter(DbIndex::ZERO, false).unwrap();
        store.set_cache(Some((&filter.into(), &Arc::default())));
        for key in [b"a1", b"c1", b"c2"] {
            store.put_at(7, key, Written { value: key[..].into(), version: 1, deadline: None });
        }
        for expected in [Some(&b"c1"[..]), Some(b"c2"), None] {
            assert_eq!(store.cache_item(7).map(Item::key), expected);
            assert_eq!(store.cache.as_mut().unwrap().touch(7), expected.is_some());
            store.remove_at(7, expected.unwrap_or(b"a1"));
        }
        assert_eq!(store.used_memory(), 0);
    }
}
