//! History: a bounded queue of events that evicts the oldest.

use std::collections::VecDeque;

use super::chunk::{Chunk, Entry};
use super::event::Position;
use crate::keyspace::primitives::db_index::DbIndex;

/// Every entry after [`History::floor`], in order.
#[derive(Debug)]
pub(super) struct History {
    /// No chunk here is empty.
    full: VecDeque<Chunk>,
    full_weight: usize,
    /// The newest entries. It is empty only if `full` is.
    open: Chunk,
    floor: Position,
    capacity: usize,
}

impl History {
    pub(super) fn new(capacity: usize, floor: Position) -> Self {
        Self { full: VecDeque::new(), full_weight: 0, open: Chunk::default(), floor, capacity }
    }

    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the position of the last entry that may be missing.
    pub(super) fn floor(&self) -> Position {
        self.floor
    }

    /// Returns the position of the last entry, held or not.
    pub(super) fn last_position(&self) -> Position {
        self.open.last_position().unwrap_or(self.floor)
    }

    pub(super) fn last(&self) -> Option<(DbIndex, Entry<'_>)> {
        self.open.last()
    }

    /// Returns the held entries after a position.
    pub(super) fn after(&self, position: Position) -> impl Iterator<Item = (DbIndex, Entry<'_>)> {
        let first = self.full.partition_point(|chunk| chunk.last_position() <= Some(position));
        self.full.range(first..).chain([&self.open]).flat_map(move |chunk| chunk.after(position))
    }

    #[inline(always)]
    pub(super) fn push(&mut self, db: DbIndex, entry: Entry<'_>) {
        self.seal_if_full();
        self.open.push(db, entry);
        self.evict();
    }

    #[inline(always)]
    fn evict(&mut self) {
        while self.full_weight + self.open.weight() > self.capacity
            && let Some(oldest) = self.full.pop_front()
        {
            self.full_weight -= oldest.weight();
            self.floor = oldest.last_position().expect("a full chunk has entries");
        }
    }

    fn seal_if_full(&mut self) {
        if self.open.is_full() {
            self.seal();
        }
    }

    fn seal(&mut self) {
        self.full_weight += self.open.weight();
        self.full.push_back(self.open.take());
    }

    /// Removes the last entry, which must be held.
    pub(super) fn pop(&mut self) {
        self.open.pop();
        if self.open.last_position().is_none()
            && let Some(previous) = self.full.pop_back()
        {
            self.full_weight -= previous.weight();
            self.open = previous;
        }
    }

    /// Removes the entries after a position.
    pub(super) fn truncate(&mut self, position: Position) {
        while self.open.last_position() > Some(position) {
            self.pop();
        }
        self.floor = self.floor.min(position);
    }

    /// Marks the last entry as the last of its revision.
    pub(super) fn end_revision(&mut self) {
        if self.open.last_position().is_none() {
            self.floor.sequence = Position::LAST;
        }
        self.open.end_revision();
    }

    /// Forgets all entries, and sets the floor.
    pub(super) fn restart(&mut self, floor: Position) {
        self.full.clear();
        self.open.clear();
        (self.full_weight, self.floor) = (0, floor);
    }

    /// Moves all entries of a history that continues this one to the end of this one.
    pub(super) fn append(&mut self, later: &mut Self) {
        if later.floor > self.last_position() {
            self.restart(later.floor);
        }
        for chunk in later.full.drain(..) {
            if self.open.last_position().is_some() {
                self.seal();
            }
            self.open = chunk;
            self.evict();
        }
        let mut next = later.open.last_position().map(|_| 0);
        while let Some(first) = next {
            self.seal_if_full();
            next = self.open.copy_from(&later.open, first);
            self.evict();
        }
        later.restart(later.last_position());
    }
}
