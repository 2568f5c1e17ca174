//! The position that an undo of a flush records in the cluster with each step.
//!
//! Clients use a key as soon as it is back. A second import of that key would queue again the jobs
//! that have run since. So a repeated undo skips the keys that an earlier run has completed, and
//! the record stays after the last step. Any other import of saved data starts from the beginning.
//!
//! A position is kept for each database of each Raft group. A later flush removes the keys that
//! have come back, so the next run imports that database of that group from the beginning.

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::import::{DbSet, Record, StepKind};
use raftkv_storage::types::Index;

use super::patterns::Patterns;
use super::state::{CombinedState, recorded};
use super::steps::Steps;
use crate::output::print_note;

/// The failure that the cluster records for a client's FLUSHALL, FLUSHDB or SWAPDB.
pub(super) const FLUSHED: &str = "a client has flushed or swapped a database";
/// The number of items of a database whose undo has finished.
pub(super) const ALL_ITEMS: u64 = u64::MAX;

/// A flush that has removed keys from one Raft group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownFlush {
    pub(crate) group: usize,
    pub(crate) index: Index,
    pub(crate) dbs: DbSet,
}

/// The flush that `--undo-flush` has chosen.
#[derive(Clone, Debug)]
pub(crate) struct UndoneFlush {
    /// The index that `--flush` takes.
    pub(crate) index: Index,
    /// The flush in the first of its groups, which is the same whichever group's index was given.
    pub(crate) first: KnownFlush,
    /// The groups whose keys the input has. The backup of another group may be out of reach.
    pub(crate) groups: Vec<usize>,
    /// The databases to bring back.
    pub(crate) dbs: DbSet,
    /// All flushes that the nodes or the archive know.
    pub(crate) known: Vec<KnownFlush>,
    /// Whether a finished undo is to be repeated.
    pub(crate) repeats: bool,
}

impl UndoneFlush {
    /// Returns the ID of the record, which depends neither on the source nor on `--db`.
    pub(super) fn record_id(&self, patterns: &Patterns) -> u64 {
        let (KnownFlush { group, index, .. }, mut globs) = (self.first, patterns.clone());
        globs.dbs = None;
        index.rotate_left(32) ^ group as u64 ^ u64::from(globs.checksum())
    }

    /// Returns the log time of the last step, if earlier runs have left nothing to do.
    pub(super) fn finished_ms(&self, state: &CombinedState) -> Option<u64> {
        let mut read = self.positions(state).enumerate().filter(|it| self.groups.contains(&it.0));
        let is_finished = read.all(|(_, position)| {
            position.items.iter().all(|(db, items)| *items == ALL_ITEMS || !self.dbs.contains(*db))
        });
        is_finished.then_some(state.record.as_ref()?.stepped_ms)
    }

    /// Returns each group's recorded position, without the databases that are due again.
    fn positions(&self, state: &CombinedState) -> impl Iterator<Item = Position> {
        state.groups().enumerate().map(|(group, record)| {
            let mut position = record.and_then(Position::parse).unwrap_or_default();
            let flushes = || self.known.iter().filter(|it| it.group == group);
            for (db, items) in &mut position.items {
                let is_flushed =
                    flushes().any(|it| it.index > position.last_flush && it.dbs.contains(*db));
                if is_flushed || self.repeats && *items == ALL_ITEMS && self.dbs.contains(*db) {
                    *items = 0;
                }
            }
            position.last_flush = flushes().map(|it| it.index).fold(position.last_flush, u64::max);
            position
        })
    }
}

/// How far the undo has come in one group. Its text is `undo CHECKSUM LAST_FLUSH ITEMS...`.
#[derive(Debug)]
struct Position {
    /// The checksum of the input whose items are counted.
    checksum: u64,
    /// The index of the group's last flush before the latest run.
    last_flush: Index,
    /// For each database, the number of the input's first item that may not be complete.
    items: Vec<(DbIndex, u64)>,
}

impl Default for Position {
    fn default() -> Self {
        Self { checksum: 0, last_flush: 0, items: DbIndex::all().map(|db| (db, 0)).collect() }
    }
}

impl Position {
    fn parse(record: &Record) -> Option<Self> {
        // After any other failure, the position includes the step that has failed.
        if record.failure.as_ref().is_some_and(|failure| failure != FLUSHED) {
            return None;
        }
        let words = recorded(record).1.strip_prefix("undo ")?.split(' ');
        let mut numbers = words.map_while(|word| word.parse().ok());
        let (checksum, last_flush) = (numbers.next()?, numbers.next()?);
        let items = DbIndex::all().map(|db| Some((db, numbers.next()?))).collect::<Option<_>>()?;
        Some(Self { checksum, last_flush, items })
    }
}

/// The point from which an import of saved data continues.
#[derive(Debug, Default)]
pub(super) struct Resume {
    /// The position of each group. There is none unless this is an undo that records its position.
    groups: Vec<Position>,
    /// The groups and the databases that this run imports.
    read_groups: Vec<usize>,
    dbs: DbSet,
}

impl Resume {
    /// Reads the records of the groups, and makes the next step follow them. `checksum` is that of
    /// this run's input.
    pub(super) fn read(
        steps: &mut Steps,
        undo: Option<&UndoneFlush>,
        checksum: u64,
    ) -> anyhow::Result<Self> {
        let state = steps.take_over()?;
        let Some(undo) = undo else { return Ok(Self::default()) };
        let (mut groups, mut has_lost_position) = (Vec::from_iter(undo.positions(&state)), false);
        for position in groups.iter_mut().filter(|it| it.checksum != checksum) {
            position.checksum = checksum;
            for (_, items) in position.items.iter_mut().filter(|it| it.1 != ALL_ITEMS) {
                has_lost_position |= std::mem::take(items) > 0;
            }
        }
        if has_lost_position {
            print_note(
                "warning: an interrupted undo had another source or another --db, so its databases \
                 start from the beginning. That queues again the restored jobs that have run since",
            );
        }
        Ok(Self { groups, read_groups: undo.groups.clone(), dbs: undo.dbs })
    }

    /// Returns whether an earlier run has completed an item, whose key is in `group` and `db`.
    pub(super) fn skips(&self, group: usize, db: DbIndex, item: u64) -> bool {
        self.groups.get(group).is_some_and(|it| item < it.items[usize::from(db.get())].1)
    }

    /// Returns a group's position once this run has completed a number of items.
    pub(super) fn position(&self, group: usize, completed: u64) -> String {
        let Some(Position { checksum, last_flush, items }) = self.groups.get(group) else {
            return "restore".to_owned();
        };
        let completed = if self.read_groups.contains(&group) { completed } else { 0 };
        let reached = items.iter().map(|&(db, items)| {
            format!(" {}", if self.dbs.contains(db) { items.max(completed) } else { items })
        });
        format!("undo {checksum} {last_flush}{}", String::from_iter(reached))
    }

    /// Starts a new record, which discards a value that an earlier run has left incomplete.
    pub(super) fn begin(&self, steps: &mut Steps) -> anyhow::Result<()> {
        steps.send_each(StepKind::Begin, |group| self.position(group, 0))
    }

    /// Ends the import. An undo leaves its position in the cluster.
    pub(super) fn end(&self, steps: &mut Steps, completed: u64) -> anyhow::Result<()> {
        if self.groups.is_empty() {
            return steps.end();
        }
        steps.send_each(StepKind::Close, |group| self.position(group, completed))
    }
}
