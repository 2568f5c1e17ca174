//! Copy-on-write ordered map with O(1) clones, for values that are not byte strings.
//!
//! The entries are kept in sorted pages. The first write after a clone copies one page and the list
//! of pages, where a shared `BTreeMap` would be copied whole. Every script forks the keyspace, so
//! it would pay that for each map that it changes.

use std::borrow::Borrow;
use std::fmt;

use triomphe::Arc;

use super::copies;

/// A page with more entries is split.
const PAGE_ENTRIES_MAX: usize = 128;

type Page<K, V> = Arc<Vec<(K, V)>>;

#[derive(Clone)]
pub(crate) struct CowMap<K, V> {
    /// No page is empty.
    pages: Arc<Vec<Page<K, V>>>,
    len: usize,
}

impl<K, V> CowMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the entries in the order of their keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.pages.iter().flat_map(|page| page.iter()).map(|(key, value)| (key, value))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn first_key(&self) -> Option<&K> {
        Some(&self.pages.first()?.first()?.0)
    }

    pub(crate) fn last_key(&self) -> Option<&K> {
        Some(&self.pages.last()?.last()?.0)
    }

    /// Returns the values that can be changed without copying a page.
    pub(crate) fn unshared_values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let pages = Arc::get_mut(&mut self.pages).into_iter().flatten();
        pages.filter_map(Arc::get_mut).flatten().map(|(_, value)| value)
    }

    /// Returns the page of a key, and the position in it where the key is or belongs.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let after = self.pages.partition_point(|page| page[0].0.borrow() <= key);
        let number = after.saturating_sub(1);
        let find = |page: &Page<K, V>| page.binary_search_by(|(other, _)| other.borrow().cmp(key));
        (number, self.pages.get(number).map_or(Err(0), find))
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (number, position) = self.search(key);
        position.ok().map(|position| &self.pages[number][position].1)
    }
}

/// Returns a page or the list of pages for modification, after copying it if it is shared.
fn unshare<T: Clone>(shared: &mut Arc<Vec<T>>) -> &mut Vec<T> {
    if !shared.is_unique() {
        copies::count(size_of_val(&shared[..]));
    }
    Arc::make_mut(shared)
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    fn page_mut(&mut self, number: usize) -> &mut Vec<(K, V)> {
        unshare(&mut unshare(&mut self.pages)[number])
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (number, Ok(position)) = self.search(key) else { return None };
        Some(&mut self.page_mut(number)[position].1)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let pages = unshare(&mut self.pages).iter_mut();
        pages.flat_map(unshare).map(|(_, value)| value)
    }

    /// Adds an entry, or replaces the value of its key.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self.search(&key) {
            (number, Ok(position)) => return self.page_mut(number)[position].1 = value,
            _ if self.len == 0 => self.pages = Arc::new(vec![Arc::new(vec![(key, value)])]),
            (number, Err(position)) => {
                let page = self.page_mut(number);
                page.insert(position, (key, value));
                if page.len() > PAGE_ENTRIES_MAX {
                    let upper = Arc::new(page.split_off(page.len() / 2));
                    page.shrink_to_fit();
                    unshare(&mut self.pages).insert(number + 1, upper);
                }
            }
        }
        self.len += 1;
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (number, Ok(position)) = self.search(key) else { return None };
        let page = self.page_mut(number);
        let (_, value) = page.remove(position);
        if page.is_empty() {
            unshare(&mut self.pages).remove(number);
        } else if page.len() < page.capacity() / 4 {
            page.shrink_to_fit();
        }
        self.len -= 1;
        Some(value)
    }
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { pages: Arc::default(), len: 0 }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for CowMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for CowMap<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn map_and_its_clones_match_a_btree_map() {
        let (mut map, mut model, mut clones) = (CowMap::default(), BTreeMap::new(), Vec::new());
        for step in 0..12_000u64 {
            let key = step * 7919 % 1009;
            // The map grows to several pages and is emptied again, twice.
            if step / 3000 % 2 == 0 && step % 5 > 0 {
                map.insert(key, step);
                model.insert(key, step);
            } else {
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            assert_eq!(map.get_mut(&(key / 2)), model.get_mut(&(key / 2)));
            assert_eq!((map.len(), map.last_key()), (model.len(), model.keys().next_back()));
            if step % 500 == 0 {
                clones.push((map.clone(), model.clone()));
            }
        }
        assert!(clones.iter().all(|(map, model)| map.iter().eq(model.iter())));
    }

    #[test]
    fn write_after_a_clone_copies_one_page() {
        let mut map = CowMap::default();
        (0..10_000).for_each(|key| map.insert(key, 0));
        let _clone = map.clone();
        map.insert(5_000, 1);
        assert!((1..=PAGE_ENTRIES_MAX).contains(&map.unshared_values_mut().count()));
    }
}
