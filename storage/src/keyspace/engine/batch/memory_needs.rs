//! The memory needs of a batch, accumulated from the spec of each command that is pushed.

use crate::keyspace::db::scratch::COPIED_PART;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::demand::Demand;
use crate::keyspace::spec::memory::Growth;

/// The memory that a batch's arguments imply, for the memory limit and for working memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryNeeds {
    /// The largest growth among the commands.
    pub(crate) growth: Growth,
    /// Whether the working memory of a command depends on its keys.
    pub(crate) needs_estimate: bool,
    /// The working memory that follows from the arguments alone.
    pub(crate) known_demand: usize,
    /// Whether a write may need much working memory.
    has_costly_write: bool,
    /// The number of commands that may copy a large value.
    copies: u8,
    /// The number of those that precede a returned string.
    pub(super) held_copies: u8,
    /// Whether [`Spec::may_reach_own_limit`] holds for a command.
    has_limited_call: bool,
    /// The longest string that an edit may need.
    edit_end: u32,
}

impl MemoryNeeds {
    #[inline]
    pub(super) fn add(&mut self, spec: &Spec, args: &[&[u8]], is_atomic: bool) {
        self.growth = self.growth.max(spec.growth(args));
        self.has_costly_write |=
            spec.may_be_costly(args) || spec.memory.grows == Growth::Bookkeeping;
        if spec.copies() {
            self.copies = self.copies.saturating_add(1);
            let end = spec.cost.edit_end.map_or(0, |end| end(args, usize::MAX));
            self.edit_end = self.edit_end.max(end.try_into().unwrap_or(u32::MAX));
        } else if self.copies > 0 && spec.returns_string(args) {
            self.held_copies = self.copies;
        }
        self.has_limited_call |= spec.may_reach_own_limit(args);
        self.needs_estimate |= spec.needs_estimate(args);
        self.known_demand += match spec.memory.demand {
            Demand::PerArgument(bytes) => args.len() * bytes,
            // Nothing limits the number of commands in a transaction.
            _ if is_atomic && !spec.is_write() => COPIED_PART,
            _ => 0,
        };
    }

    /// Returns whether the writes may exceed the budget for working memory.
    pub(crate) fn may_be_costly(&self) -> bool {
        self.has_costly_write || self.held_copies > 0
    }

    /// Returns whether a command may fail on a limit that Redis lacks, in a case where apply would
    /// not roll back the rest of its transaction. See `engine::own_limits`.
    pub(crate) fn may_reach_own_limit(&self, has_reads: bool, value_bytes_max: u32) -> bool {
        /// A demand up to this size is far below the working memory of any node.
        const SAFE_DEMAND_BYTES: usize = 1 << 20;
        self.has_limited_call
            || self.edit_end > value_bytes_max
            || has_reads && (self.copies > 0 || self.known_demand > SAFE_DEMAND_BYTES)
    }

    /// Returns whether a limit may refuse one of the writes.
    pub(super) fn is_limited(&self) -> bool {
        self.growth != Growth::None || self.has_costly_write
    }
}
