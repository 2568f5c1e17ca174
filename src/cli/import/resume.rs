//! The position that an undo of a flush records in the cluster with each step.
//!
//! Clients use a key as soon as it is back. A second import of that key would queue again the jobs
//! that have run since. So a repeated undo skips the keys that an earlier run has completed, and
//! the record stays after the last step. Any other import of saved data starts from the beginning.

use raftkv_storage::keyspace::import::{Record, StepKind};

use super::patterns::Patterns;
use super::state::{CombinedState, recorded};
use super::steps::Steps;
use crate::output::print_note;

/// The failure that the cluster records for a client's FLUSHALL, FLUSHDB or SWAPDB.
pub(super) const FLUSHED: &str = "a client has flushed or swapped a database";
/// The number of items of a finished undo.
pub(super) const ALL_ITEMS: u64 = u64::MAX;

/// The flush that `--undo-flush` has chosen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UndoneFlush {
    /// The index that `--flush` takes.
    pub(crate) index: u64,
    /// The index in the first shard, which is the same whichever shard's index was given.
    pub(crate) first_index: u64,
    /// The log time of the last other flush that has emptied all of its databases, or zero.
    pub(crate) emptied_ms: u64,
    /// Whether a finished undo is to be repeated.
    pub(crate) repeats: bool,
}

impl UndoneFlush {
    /// Returns the ID of the record for these keys of the flush. It is the same for every source.
    pub(super) fn record_id(self, patterns: &Patterns) -> u64 {
        self.first_index.rotate_left(32) ^ u64::from(patterns.checksum())
    }

    /// Returns the log time at which an earlier run has finished.
    pub(super) fn finished_ms(self, state: &CombinedState) -> Option<u64> {
        let is_finished =
            |it: Option<&Record>| self.position(it).is_some_and(|(_, items)| items == ALL_ITEMS);
        state.groups().all(is_finished).then_some(state.record.as_ref()?.stepped_ms)
    }

    /// Returns the checksum of the input and the number of its completed items, unless a later
    /// flush has removed those keys again.
    fn position(self, record: Option<&Record>) -> Option<(u64, u64)> {
        let record = record.filter(|it| it.stepped_ms >= self.emptied_ms)?;
        // After any other failure, the position includes the step that has failed.
        if record.failure.as_ref().is_some_and(|failure| failure != FLUSHED) {
            return None;
        }
        let (checksum, items) = recorded(record).1.strip_prefix("undo ")?.split_once(' ')?;
        let items = items.parse().ok().filter(|items| *items != ALL_ITEMS || !self.repeats)?;
        Some((u64::from_str_radix(checksum, 16).ok()?, items))
    }
}

/// The point from which an import of saved data continues.
#[derive(Debug)]
pub(super) struct Resume {
    /// The checksum of the input, if this is an undo that records its position.
    checksum: Option<u64>,
    /// For each group, the number of the input's first item that earlier runs have not completed.
    items: Vec<u64>,
}

impl Resume {
    /// Reads the records of the groups, and makes the next step follow them.
    pub(super) fn read(
        steps: &mut Steps,
        undo: Option<UndoneFlush>,
        checksum: u64,
    ) -> anyhow::Result<Self> {
        let (state, mut has_other_input) = (steps.take_over()?, false);
        let items_of = |record| {
            let (of, items) = undo?.position(record)?;
            let is_usable = of == checksum || items == ALL_ITEMS;
            has_other_input |= !is_usable && items > 0;
            is_usable.then_some(items)
        };
        let items = state.groups().map(items_of).map(Option::unwrap_or_default).collect();
        if has_other_input {
            print_note(
                "warning: an interrupted undo has read another source, so this one starts from \
                 the beginning. It also queues again the restored jobs that have run since",
            );
        }
        Ok(Self { checksum: undo.map(|_| checksum), items })
    }

    /// Returns whether an earlier run has completed an item, whose key belongs to `group`.
    pub(super) fn skips(&self, group: usize, item: u64) -> bool {
        item < self.items[group]
    }

    /// Returns a group's position once this run has completed a number of items.
    pub(super) fn position(&self, group: usize, items: u64) -> String {
        match self.checksum {
            Some(checksum) => format!("undo {checksum:x} {}", items.max(self.items[group])),
            None => "restore".to_owned(),
        }
    }

    /// Starts a new record, which discards a value that an earlier run has left incomplete.
    pub(super) fn begin(&self, steps: &mut Steps) -> anyhow::Result<()> {
        steps.send_each(StepKind::Begin, |group| self.position(group, 0))
    }

    /// Ends the import. An undo leaves its position in the cluster.
    pub(super) fn end(&self, steps: &mut Steps, items: u64) -> anyhow::Result<()> {
        match self.checksum {
            Some(_) => steps.send_each(StepKind::Close, |group| self.position(group, items)),
            None => steps.end(),
        }
    }
}
