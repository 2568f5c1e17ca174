//! The position that an undo of a flush records in the cluster with each step.
//!
//! Clients use a key as soon as it is back. A second import of that key would queue again the jobs
//! that have run since. So a repeated undo skips the keys that an earlier run has completed, and
//! the record stays after the last step. Any other import of saved data starts from the beginning.
//!
//! Each Raft group records the databases and patterns of the finished runs, and how far an
//! unfinished run has come. A later flush removes the keys that have come back, so the next run
//! imports that database of that group from the beginning.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::ensure;
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::import::{DbSet, POSITION_BYTES_MAX, Record, StepKind};
use raftkv_storage::keyspace::rdb_file::Part;
use raftkv_storage::types::Index;

use super::patterns::Patterns;
use super::state::{CombinedState, recorded};
use super::steps::Steps;

/// The failure that the cluster records for a client's FLUSHALL, FLUSHDB or SWAPDB.
pub(super) const FLUSHED: &str = "a client has flushed or swapped a database";
/// The part of a position that is reserved for its numbers.
const NUMBERS_BYTES_MAX: usize = 768;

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
    /// The keys to bring back.
    pub(crate) patterns: Patterns,
    /// All flushes that the nodes or the archive know.
    pub(crate) known: Vec<KnownFlush>,
    /// Whether the keys of finished runs are to be imported again.
    pub(crate) repeats: bool,
}

impl UndoneFlush {
    /// Returns the ID of the record, which depends neither on the source nor on the patterns.
    pub(super) fn record_id(&self) -> u64 {
        self.first.index.rotate_left(32) ^ self.first.group as u64
    }

    /// Returns the log time of the last step, if earlier runs have left nothing to do.
    pub(super) fn finished_ms(&self, state: &CombinedState) -> Option<u64> {
        let mut read = self.positions(state).enumerate().filter(|it| self.groups.contains(&it.0));
        let is_finished = !self.repeats && read.all(|(_, it)| it.has_finished(&self.patterns));
        is_finished.then_some(state.record.as_ref()?.stepped_ms)
    }

    /// Returns each group's recorded position, without the databases that were flushed since.
    fn positions(&self, state: &CombinedState) -> impl Iterator<Item = Position> {
        state.groups().enumerate().map(|(group, record)| {
            let mut position = record.and_then(Position::parse).unwrap_or_default();
            let since = position.last_flush;
            for flush in self.known.iter().filter(|it| it.group == group && it.index > since) {
                position.last_flush = position.last_flush.max(flush.index);
                position.finished.retain_mut(|run| run.remove_dbs(|db| flush.dbs.contains(db)));
                position.unfinished.retain(|db, _| !flush.dbs.contains(*db));
            }
            position
        })
    }
}

/// How far an unfinished run has come in one database.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The checksum of the run's input, which includes its patterns.
    checksum: u64,
    /// The number of the input's first item that may not be complete.
    items: u64,
}

/// How far the undo has come in one group.
///
/// Its text is `undo LAST_FLUSH DB/CHECKSUM/ITEMS... FINISHED...`.
#[derive(Clone, Debug, Default)]
struct Position {
    /// The index of the group's last flush before the latest run.
    last_flush: Index,
    unfinished: BTreeMap<DbIndex, Progress>,
    /// The keys that finished runs have chosen.
    finished: Vec<Patterns>,
}

impl Position {
    fn parse(record: &Record) -> Option<Self> {
        let mut words = recorded(record).1.strip_prefix("undo ")?.split(' ');
        let mut position = Self { last_flush: words.next()?.parse().ok()?, ..Self::default() };
        for word in words {
            match Vec::from_iter(word.split('/').map_while(|it| it.parse().ok()))[..] {
                [db, checksum, items] => {
                    position.unfinished.insert(DbIndex::new(db)?, Progress { checksum, items });
                }
                _ => position.finished.push(Patterns::decode(word)?),
            }
        }
        // After any other failure, the progress includes the step that has failed.
        if record.failure.as_ref().is_some_and(|failure| failure != FLUSHED) {
            position.unfinished.clear();
        }
        Some(position)
    }

    /// Returns whether finished runs have chosen all of these keys.
    fn has_finished(&self, wanted: &Patterns) -> bool {
        let runs = || self.finished.iter().filter(|run| run.includes_globs_of(wanted));
        let mut dbs = DbIndex::all().map(DbIndex::get).filter(|db| wanted.chooses_db(*db));
        dbs.all(|db| runs().any(|run| run.chooses_db(db)))
    }

    /// Records how far a run has come in the databases that it has chosen.
    fn advance(&mut self, run: &Patterns, reached: Progress) {
        for db in DbIndex::all().filter(|db| run.chooses_db(db.get()) && reached.items > 0) {
            let progress = self.unfinished.entry(db).or_insert(reached);
            progress.items = progress.items.max(reached.items);
        }
    }

    /// Records that a run has finished, and forgets the earlier runs that it includes.
    fn finish(&mut self, run: &Patterns) {
        let is_chosen = |db: DbIndex| run.chooses_db(db.get());
        self.unfinished.retain(|db, _| !is_chosen(*db));
        if !self.has_finished(run) {
            self.finished.retain_mut(|it| !run.includes_globs_of(it) || it.remove_dbs(is_chosen));
            self.finished.push(run.clone());
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "undo {}", self.last_flush)?;
        for (db, Progress { checksum, items }) in &self.unfinished {
            write!(f, " {}/{checksum}/{items}", db.get())?;
        }
        self.finished.iter().try_for_each(|run| write!(f, " {}", run.encode()))
    }
}

/// The point from which an import of saved data continues.
#[derive(Debug)]
pub(super) struct Resume<'a> {
    /// `None` unless this is an undo that records its position.
    undo: Option<&'a UndoneFlush>,
    /// The position of each group before this run.
    groups: Vec<Position>,
    checksum: u64,
}

impl<'a> Resume<'a> {
    /// Reads the records of the groups, and makes the next step follow them. `checksum` is that of
    /// this run's input.
    pub(super) fn read(
        steps: &mut Steps,
        undo: Option<&'a UndoneFlush>,
        checksum: u64,
    ) -> anyhow::Result<Self> {
        let state = steps.take_over()?;
        let Some(undo) = undo else { return Ok(Self { undo, groups: Vec::new(), checksum }) };
        let mut groups = Vec::from_iter(undo.positions(&state));
        for (_, position) in (0..).zip(&mut groups).filter(|it| undo.groups.contains(&it.0)) {
            let is_of_other_input = |db: &DbIndex, progress: &mut Progress| {
                undo.patterns.chooses_db(db.get()) && progress.checksum != checksum
            };
            let lost = position.unfinished.extract_if(.., is_of_other_input).count();
            ensure!(
                lost == 0 || undo.repeats,
                "nothing was changed, because an incomplete undo of this flush had another --db, \
                 --match or source, or could read the backups of other shards. Repeat that undo \
                 first, which continues it. If that is not possible, --again starts the chosen \
                 databases from the beginning, and queues again the restored jobs that have run \
                 since"
            );
            let mut at_end = position.clone();
            at_end.finish(&undo.patterns);
            ensure!(
                at_end.to_string().len() + NUMBERS_BYTES_MAX <= POSITION_BYTES_MAX,
                "nothing was changed, because the cluster records at most {} KiB about the --match \
                 patterns of one flush; use fewer patterns, or none",
                POSITION_BYTES_MAX >> 10
            );
        }
        Ok(Self { undo: Some(undo), groups, checksum })
    }

    /// Returns whether an earlier run has completed the part that is the input's item `item`.
    pub(super) fn skips(&self, group: usize, part: &Part, item: u64) -> bool {
        let Some(undo) = self.undo else { return false };
        let Position { unfinished, finished, .. } = &self.groups[group];
        let has_chosen =
            |run: &Patterns| run.chooses_db(part.db.get()) && run.chooses_key(&part.key);
        unfinished.get(&part.db).is_some_and(|progress| item < progress.items)
            || !undo.repeats && finished.iter().any(has_chosen)
    }

    /// Returns a group's position once this run has completed a number of items.
    pub(super) fn position(&self, group: usize, completed: u64) -> String {
        let reached = Progress { checksum: self.checksum, items: completed };
        self.changed(group, |position, run| position.advance(run, reached))
    }

    /// Returns a group's position, which `change` advances if this run imports the group's keys.
    fn changed(&self, group: usize, change: impl FnOnce(&mut Position, &Patterns)) -> String {
        let Some(undo) = self.undo else { return "restore".to_owned() };
        let mut position = self.groups[group].clone();
        if undo.groups.contains(&group) {
            change(&mut position, &undo.patterns);
        }
        position.to_string()
    }

    /// Starts a new record, which discards a value that an earlier run has left incomplete.
    pub(super) fn begin(&self, steps: &mut Steps) -> anyhow::Result<()> {
        steps.send_each(StepKind::Begin, |group| self.position(group, 0))
    }

    /// Ends an import that has failed. An undo leaves its position in the cluster.
    pub(super) fn abandon(&self, steps: &mut Steps) -> anyhow::Result<()> {
        self.end(steps, |group| self.position(group, 0))
    }

    /// Ends a complete import. An undo leaves its patterns in the cluster.
    pub(super) fn finish(&self, steps: &mut Steps) -> anyhow::Result<()> {
        self.end(steps, |group| self.changed(group, Position::finish))
    }

    fn end(&self, steps: &mut Steps, position: impl Fn(usize) -> String) -> anyhow::Result<()> {
        match self.undo {
            Some(_) => steps.send_each(StepKind::Close, position),
            None => steps.end(),
        }
    }
}
