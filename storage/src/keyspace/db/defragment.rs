//! Defragmentation: a pass that [relocates](crate::keyspace::values::relocation) all keys, values
//! and indexes, in steps of bounded work.
//!
//! A pass changes addresses only, so each node runs its own at any time. Writes may come between
//! two steps. They can make the pass miss or repeat a few entries, which is harmless.

use std::ops::ControlFlow::{self, Break, Continue};

use crate::keyspace::primitives::hash;
use crate::keyspace::values::relocation::Relocation;

/// The position of a database's indexes, after those of all keys.
pub(super) const INDEXES: u64 = 1 << hash::BITS;

/// The position at which a pass continues. The default is the start.
#[derive(Debug, Default)]
pub struct Cursor {
    pub(super) databases_done: usize,
    pub(super) position: u64,
    pub(super) relocation: Relocation,
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The pass needs more steps.
    Unfinished,
    /// A view shares the next keys. The pass can continue once it has released them.
    Shared,
    /// The pass is complete.
    Finished,
}

impl Cursor {
    /// Moves forward to a position. Returns false if it is there or beyond already.
    pub(super) fn advance_to(&mut self, position: u64) -> bool {
        let moves = position > self.position;
        if moves {
            self.position = position;
            self.relocation.begin_value();
        }
        moves
    }

    pub(super) fn check_interrupted(&self) -> ControlFlow<Progress> {
        if self.relocation.is_interrupted() { Break(Progress::Unfinished) } else { Continue(()) }
    }
}
