//! The sort keys of search results, and top-k selection.

use std::borrow::Cow;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use crate::keyspace::search::terms;

/// The place of a result in the requested order. A result without a value comes last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank<T> {
    Ascending(T),
    Descending(Reverse<T>),
    Missing,
}

impl<T> Rank<T> {
    pub(super) fn of(value: T, is_descending: bool) -> Self {
        if is_descending { Self::Descending(Reverse(value)) } else { Self::Ascending(value) }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SortValue<'a> {
    Number(u64),
    Bytes(Cow<'a, [u8]>),
    Folded(Folded<'a>),
}

/// A text that is ordered like its lower case, without a copy.
pub(super) struct Folded<'a>(pub(super) Cow<'a, [u8]>);

impl Ord for Folded<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        terms::folded(&self.0).cmp(terms::folded(&other.0))
    }
}

impl PartialOrd for Folded<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Folded<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Folded<'_> {}

/// Keeps the smallest items that it is offered.
pub(super) struct Best<T> {
    heap: BinaryHeap<T>,
    capacity: usize,
}

impl<T: Ord> Best<T> {
    pub(super) fn new(capacity: usize) -> Self {
        Self { heap: BinaryHeap::new(), capacity }
    }

    /// Returns the item that a new one must beat, once there is no space left.
    pub(super) fn worst(&self) -> Option<&T> {
        self.heap.peek().filter(|_| self.heap.len() == self.capacity)
    }

    pub(super) fn offer(&mut self, item: T) {
        if self.heap.len() < self.capacity {
            self.heap.push(item);
        } else if let Some(mut worst) = self.heap.peek_mut().filter(|worst| item < **worst) {
            *worst = item;
        }
    }

    pub(super) fn into_sorted(self) -> Vec<T> {
        self.heap.into_sorted_vec()
    }
}
