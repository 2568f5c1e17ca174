//! JSON arrays.

use std::ops::Range;

use triomphe::Arc;

use super::tree::{self, Tree};
use super::value::Json;
use crate::keyspace::values::footprint::JSON_CONTAINER;
use crate::keyspace::values::relocation::Relocation;

/// A JSON array. A clone shares its elements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Array(Arc<Tree<Json>>);

impl Array {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, position: usize) -> Option<&Json> {
        self.0.get(position)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Json> {
        self.iter_from(0)
    }

    pub(crate) fn iter_from(&self, position: usize) -> impl Iterator<Item = &Json> {
        self.0.iter_from(position)
    }

    pub(crate) fn push(&mut self, element: Json) {
        self.insert(self.len(), element);
    }

    /// Inserts an element before a position, which is at most the length.
    pub(crate) fn insert(&mut self, position: usize, element: Json) {
        Arc::make_mut(&mut self.0).insert(position, element);
    }

    /// Removes the element at a position, which must exist.
    pub(crate) fn remove(&mut self, position: usize) -> Json {
        Arc::make_mut(&mut self.0).remove(position)
    }

    /// Removes the elements outside a range, and passes on what is to be freed. The time depends on
    /// the kept or on the removed elements, whichever are fewer.
    pub(crate) fn trim(&mut self, kept: Range<usize>, mut discard: impl FnMut(Json)) {
        if kept.len() < self.len() / 2 {
            let rest = self.iter_from(kept.start).take(kept.len()).cloned().collect();
            return discard(std::mem::replace(self, rest).into());
        }
        let removed = (0..kept.start).chain(kept.end..self.len());
        removed.rev().for_each(|position| discard(self.remove(position)));
    }

    pub(super) fn edit<R>(&mut self, position: usize, change: impl FnOnce(&mut Json) -> R) -> R {
        Arc::make_mut(&mut self.0).edit(position, change)
    }

    pub(super) fn footprint(&self) -> usize {
        JSON_CONTAINER + self.0.footprint()
    }

    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        let footprint = self.footprint();
        if let Some(elements) = tree::enter(&mut self.0, footprint, relocation) {
            relocation.pass(JSON_CONTAINER);
            elements.relocate(relocation);
        }
    }

    /// See [`Tree::unshared`].
    pub(super) fn unshared(arrays: [&Self; 2]) -> [Vec<&Json>; 2] {
        Tree::unshared(arrays.map(|array| &*array.0)).map(Iterator::collect)
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl PartialEq for Array {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl FromIterator<Json> for Array {
    fn from_iter<I: IntoIterator<Item = Json>>(elements: I) -> Self {
        Self(Arc::new(elements.into_iter().collect()))
    }
}
