//! The search indexes of one database, kept in step with its keys.
//!
//! An index is built in steps, in the hash order of the store, and reflects exactly the keys below
//! its position. Log entries run the steps, and the position is replicated. So all replicas hold
//! the same documents at the same log index, and agree on the memory that they count.
//!
//! Like the store, an index includes expired keys and hash fields until they are removed.

use std::sync::Arc;

use super::item::Item;
use super::scratch::PART;
use super::trie::Store;
use crate::keyspace::primitives::hash;
use crate::keyspace::search::catalog::{COMPLETE, Listing};
use crate::keyspace::search::index::Index;
use crate::keyspace::search::source::Source;
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::value::Value;

/// A clone is O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct Indexes {
    /// `None` if there are none, which is all that a write then checks.
    all: Option<Arc<Vec<Arc<Index>>>>,
    footprint: usize,
}

/// The value of a covered key before a change, if it was a document.
pub(super) struct Before(Option<Collection>);

fn stored<'a>(index: &Index, key: &[u8], value: Value<'a>) -> Option<Source<'a>> {
    Source::of(&index.definition, key, value, 0)
}

fn empty(index: &mut Index) {
    *index = Index::new(Arc::clone(&index.definition), index.built_until);
}

/// Estimates the size of a whole document in a reply, where a hash field takes four parts.
fn reply_bytes(item: &Item) -> usize {
    item.footprint() + item.value().as_kind::<Hash>().map_or(0, |hash| hash.len() * 4 * PART)
}

impl Indexes {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_none()
    }

    /// Returns the bytes that count toward the memory limit.
    pub(crate) fn used_memory(&self) -> u64 {
        self.footprint as u64
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Index> {
        self.all.iter().flat_map(|all| all.iter()).map(|index| &**index)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Index> {
        self.iter().find(|index| index.definition.name() == name)
    }

    /// Adds an empty index. The store must have no keys below its position.
    pub(super) fn add(&mut self, listing: &Listing) {
        let index = Index::new(Arc::clone(&listing.definition), listing.built_until);
        self.footprint += index.footprint();
        Arc::make_mut(self.all.get_or_insert_default()).push(Arc::new(index));
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Arc<Index>> {
        let position = self.iter().position(|index| index.definition.name() == name)?;
        let index = Arc::make_mut(self.all.as_mut()?).remove(position);
        self.footprint -= index.footprint();
        self.all.take_if(|all| all.is_empty());
        Some(index)
    }

    /// Prepares for a change of a key. A result must be passed to [`Indexes::follow`] afterwards.
    #[inline]
    pub(super) fn before(&self, store: &Store, key: &[u8]) -> Option<Before> {
        if self.is_empty() { None } else { self.value_if_covered(store, key) }
    }

    #[inline(never)]
    fn value_if_covered(&self, store: &Store, key: &[u8]) -> Option<Before> {
        self.iter().any(|index| index.definition.covers(key)).then(|| {
            // The clone makes an edit copy its path, so only a document gets one.
            let is_document =
                |value: &Value<'_>| self.iter().any(|it| stored(it, key, *value).is_some());
            Before(match store.get(key).map(Item::value).filter(is_document) {
                Some(Value::Collection(collection)) => Some(collection.clone()),
                _ => None,
            })
        })
    }

    /// Follows a change of a key, which `store` now reflects.
    #[inline(never)]
    pub(super) fn follow(&mut self, store: &Store, key: &[u8], before: &Before) {
        self.update(key, before.0.as_ref().map(Value::Collection), store.get(key));
    }

    /// Follows the removal of a key.
    #[inline]
    pub(super) fn forget(&mut self, item: &Item) {
        if !self.is_empty() {
            self.update(item.key(), Some(item.value()), None);
        }
    }

    /// Updates the indexes after many sorted keys were removed. `items` may be in any order.
    pub(super) fn forget_all(&mut self, keys: &[&[u8]], items: &[&Item]) {
        /// Removing one document costs at least as much as scanning this many in a bulk removal.
        const DOCUMENTS_PER_REMOVAL: usize = 16;
        self.edit_each(0..self.iter().count(), |index| {
            let built = items.iter().filter(|item| item.position < index.built_until);
            let lost =
                built.filter_map(|it| Some((it.key(), stored(index, it.key(), it.value())?)));
            let lost = Vec::from_iter(lost);
            (!lost.is_empty()).then_some(|index: &mut Index| {
                if lost.len() == index.documents.len() + index.failures {
                    return empty(index);
                }
                if lost.len() > index.documents.len() / DOCUMENTS_PER_REMOVAL {
                    return index.remove_all(keys, lost.len());
                }
                lost.into_iter().for_each(|(key, source)| index.update(key, Some(source), None));
            })
        });
    }

    /// Updates the indexes after all keys were removed.
    pub(super) fn forget_everything(&mut self) {
        self.edit_each(0..self.iter().count(), |_| Some(empty));
    }

    fn update(&mut self, key: &[u8], old: Option<Value<'_>>, new: Option<&Item>) {
        let position = new.map_or_else(|| hash::position(key), |item| item.position);
        let count = self.iter().count();
        self.edit_each(0..count, |index| {
            let versions = [old, new.map(Item::value)].map(|value| stored(index, key, value?));
            let is_affected = position < index.built_until && versions.iter().any(Option::is_some);
            is_affected.then_some(move |index: &mut Index| {
                index.update(key, versions[0], versions[1]);
                let bytes = new.filter(|_| versions[1].is_some()).map_or(0, reply_bytes);
                index.largest_document = index.largest_document.max(bytes);
            })
        });
    }

    /// Applies the edits that `plan` returns. It copies only the shared indexes that get one.
    fn edit_each<E: FnOnce(&mut Index)>(
        &mut self,
        numbers: impl Iterator<Item = usize>,
        plan: impl Fn(&Index) -> Option<E>,
    ) {
        let Some(all) = &mut self.all else { return };
        for number in numbers {
            if let Some(edit) = plan(&all[number]) {
                let index = Arc::make_mut(&mut Arc::make_mut(all)[number]);
                self.footprint -= index.footprint();
                edit(index);
                self.footprint += index.footprint();
            }
        }
    }

    /// Adds the keys of the next step to an index. Returns its new position.
    pub(super) fn build_step(&mut self, store: &Store, name: &[u8], elements: usize) -> u64 {
        let found = self.iter().enumerate().find(|(_, index)| index.definition.name() == name);
        let (number, index) = found.expect("every listed index exists");
        let (end, _) = step(index, store, elements);
        self.edit_each(std::iter::once(number), |_| {
            Some(|index: &mut Index| {
                for item in unbuilt(index, store).take_while(|item| item.position < end) {
                    if let Some(source) = stored(index, item.key(), item.value()) {
                        index.update(item.key(), None, Some(source));
                        index.largest_document = index.largest_document.max(reply_bytes(item));
                    }
                }
                index.built_until = end;
            })
        });
        end
    }

    /// Estimates the work of keeping the indexes in step with a write, in collection elements. Any
    /// of its keys may get the value of another, or `bytes` of arguments.
    pub(crate) fn write_work(&self, store: &Store, keys: &[&[u8]], bytes: usize) -> usize {
        let of_index = |index: &Index| {
            let definition = &index.definition;
            let covered = keys.iter().find(|key| definition.covers(key));
            let work = |key: &&[u8]| stored(index, covered?, store.get(key)?.value());
            let documents: usize =
                keys.iter().filter_map(work).map(|it| it.work_bound(definition)).sum();
            if covered.is_some() || keys.is_empty() { documents + bytes / 4 } else { 0 }
        };
        self.iter().map(of_index).sum()
    }
}

/// Returns the keys that the build of an index has not reached.
pub(crate) fn unbuilt<'a>(
    index: &Index,
    store: &'a Store,
) -> impl Iterator<Item = &'a Item> + use<'a> {
    (index.built_until < COMPLETE).then(|| store.iter_from(index.built_until)).into_iter().flatten()
}

/// Plans a build step of about `elements`. Returns the position at which it ends, and its work.
pub(crate) fn step(index: &Index, store: &Store, elements: usize) -> (u64, usize) {
    let (mut work, mut last) = (0, None);
    for item in unbuilt(index, store) {
        if work >= elements && last.is_some_and(|last| last < item.position) {
            return (item.position, work);
        }
        last = Some(item.position);
        work += stored(index, item.key(), item.value()).map_or(1, |it| it.work(&index.definition));
    }
    (COMPLETE, work)
}
