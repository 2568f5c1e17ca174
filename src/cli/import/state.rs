//! The state of an import, combined from the records of all Raft groups.
//!
//! An interrupted step may have reached only some groups, so their records can differ.

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::import::{self, DbSet, Record};

/// Prefix of an unfinished copy's recorded position, if keys of an earlier copy may remain.
pub(super) const STALE: &str = "stale ";
/// Prefix of a finished copy's recorded position.
pub(super) const FINISHED: &str = "done";

/// Returns the history and the position that an import has recorded.
pub(super) fn recorded(record: &Record) -> (&str, &str) {
    str::from_utf8(&record.position).ok().and_then(|text| text.split_once('/')).unwrap_or_default()
}

pub(super) fn is_finished(record: &Record) -> bool {
    recorded(record).1.starts_with(FINISHED)
}

pub(super) struct CombinedState {
    /// The databases that have keys in any group.
    pub(super) occupied: DbSet,
    /// The groups' records merged: it has any group's failure and client writes, and is finished
    /// only if all are. An import resumes from [`CombinedState::positions`], not from this record.
    pub(super) record: Option<Record>,
    groups: Vec<Option<Record>>,
}

impl CombinedState {
    pub(super) fn of(states: Vec<import::State>) -> Self {
        let occupied = states.iter().map(|it| it.occupied).fold(DbSet::default(), union);
        let groups: Vec<_> = states.into_iter().map(|it| it.record).collect();
        let mut records: Vec<_> = groups.iter().flatten().cloned().collect();
        records.sort_by_key(|it| (!recorded(it).1.starts_with(STALE), is_finished(it)));
        Self { occupied, record: records.into_iter().reduce(merge), groups }
    }

    /// Returns the record of each group.
    pub(super) fn groups(&self) -> impl Iterator<Item = Option<&Record>> {
        self.groups.iter().map(Option::as_ref)
    }

    /// Returns the token of each group's last step, or zero if it has no record.
    pub(super) fn tokens(&self) -> Vec<u64> {
        self.groups.iter().map(|it| it.as_ref().map_or(0, |record| record.token)).collect()
    }

    /// Parses the history and position of each group. Returns `None` unless all can continue.
    pub(super) fn positions<T>(&self, parse: impl Fn(&str, &str) -> Option<T>) -> Option<Vec<T>> {
        let parse = |record: &Option<Record>| {
            let (history, position) = recorded(record.as_ref().filter(|it| it.failure.is_none())?);
            parse(history, position)
        };
        self.groups.iter().map(parse).collect()
    }
}

fn merge(mut all: Record, other: Record) -> Record {
    all.failure = all.failure.take().or(other.failure);
    all.old_dbs = union(all.old_dbs, other.old_dbs);
    all.shared_dbs = union(all.shared_dbs, other.shared_dbs);
    all.has_client_writes |= other.has_client_writes;
    all.stepped_ms = all.stepped_ms.max(other.stepped_ms);
    all.kept = all.kept.saturating_add(other.kept);
    all
}

fn union(one: DbSet, other: DbSet) -> DbSet {
    DbIndex::all().filter(|db| one.contains(*db) || other.contains(*db)).collect()
}
