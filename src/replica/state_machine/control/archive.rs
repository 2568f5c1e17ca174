//! Log archive bookkeeping: which node uploads, how far the archive lags, and how much log to keep.
//!
//! Committed entries are the same on every node, so two uploaders are harmless and these rules need
//! no agreement. The archived index spreads through node reports, and every node keeps its log from
//! there, so that any successor can continue the archive without a gap.

use raftkv_raft::Raft;
use raftkv_storage::health::{Alarm, Health};
use raftkv_storage::types::{EntryId, Index, NodeId};

use super::backlog::Backlog;
use crate::state_machine::peers::Peers;

/// Up to this lag, the log is kept even if the disk is short of space.
const GRACE_MS: u64 = 10_000;
const LAG_ALARM_MS: u64 = 30_000;

/// The role of a node in uploading the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ArchiveDuty {
    /// Nothing: another node uploads.
    #[default]
    Standby,
    /// Only entries that continue the archive, because no leader may ever upload them.
    Flush,
    /// Entries, bases and markers.
    Upload,
}

/// The input of a node's uploader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveTask {
    /// The role of this node.
    pub duty: ArchiveDuty,
    /// The last entry that is both applied and durable on this node, so that no later skip entry
    /// can change it. The log on disk may be uploaded up to here if it contains this entry.
    pub through: EntryId,
    /// The last index of the log, committed or not.
    pub last_index: Index,
    /// The highest index that any node has reported as archived.
    pub archived: Index,
    /// The age of the oldest committed entry above `archived`, counted from this node's start at
    /// the earliest; zero if there is none.
    pub lag_ms: u64,
    /// The log time.
    pub now_ms: u64,
}

impl ArchiveTask {
    /// Returns the index up to which the archive lets the log be dropped. `kept_bytes` is the size
    /// of the log above `archived`, `bytes_max` its limit, and `space_bytes` what the disk affords.
    #[must_use]
    pub fn log_floor(&self, kept_bytes: u64, bytes_max: u64, space_bytes: u64) -> Index {
        let limit = if self.lag_ms < GRACE_MS { bytes_max } else { bytes_max.min(space_bytes) };
        if kept_bytes <= limit { self.archived } else { Index::MAX }
    }
}

/// The last entry and the newest base in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveEnd {
    log: Option<Index>,
    base: Option<Index>,
}

impl ArchiveEnd {
    /// Takes the index of each, if there is one.
    #[must_use]
    pub fn new(log: Option<Index>, base: Option<Index>) -> Self {
        Self { log, base }
    }

    /// Returns the highest index that can be restored.
    #[must_use]
    pub fn last(self) -> Option<Index> {
        self.base.and(self.base.max(self.log))
    }

    /// Returns the index after which a node continues the archive, if its log has the entries above
    /// `log_base`. `None` means that it must store a base first.
    #[must_use]
    pub fn continuation(self, log_base: Index) -> Option<Index> {
        let ends = [self.base.and(self.log), self.last()];
        ends.into_iter().flatten().find(|end| *end >= log_base)
    }
}

/// The progress of the archive, on a node that has one configured.
#[derive(Debug, Default)]
pub(crate) struct Archiving {
    backlog: Backlog,
}

impl Archiving {
    pub(super) fn archived(&self) -> Index {
        self.backlog.reached()
    }

    /// Records that a restore can reach this index.
    pub(crate) fn advance(&mut self, index: Index) {
        self.backlog.advance(index);
    }

    pub(super) fn tick(&mut self, raft: &Raft, peers: &Peers, now_ms: u64) {
        self.backlog.note_committed(raft.committed(), now_ms);
        self.advance(peers.reports().filter_map(|report| report.archived).max().unwrap_or(0));
    }

    /// `index` is that of [`ArchiveTask::through`]. `clocks_ms` are the monotonic and the log time.
    pub(super) fn task(
        &self,
        index: Index,
        raft: &Raft,
        peers: &Peers,
        clocks_ms: (u64, u64),
    ) -> ArchiveTask {
        ArchiveTask {
            duty: duty(raft, peers),
            through: raft.term_at(index).map(|term| EntryId { term, index }).unwrap_or_default(),
            last_index: raft.last().index,
            archived: self.archived(),
            lag_ms: self.backlog.lag_ms(clocks_ms.0),
            now_ms: clocks_ms.1,
        }
    }

    pub(super) fn check(&self, now_ms: u64, health: &mut Health) {
        let lag_ms = self.backlog.lag_ms(now_ms);
        if lag_ms >= LAG_ALARM_MS {
            let message = format!(
                "the archive is {} s behind: the writes after index {} cannot be restored from it \
                 yet; see the leader's alarms, and check the store and its bandwidth",
                lag_ms / 1_000,
                self.archived()
            );
            health.alarms.push(Alarm::new("archive_lagging", None, message));
        }
    }
}

/// The leader uploads. If it has no archive configured, the first node that has one does.
fn duty(raft: &Raft, peers: &Peers) -> ArchiveDuty {
    let archives = |id: NodeId| peers.current_report(id).is_some_and(|it| it.archived.is_some());
    let Some(leader) = raft.leader() else { return ArchiveDuty::Flush };
    let is_substitute = || {
        let leader_lacks_archive = peers.get(leader).is_some() && !archives(leader);
        leader_lacks_archive && !peers.iter().any(|(id, _)| id < raft.id() && archives(id))
    };
    if leader == raft.id() || is_substitute() { ArchiveDuty::Upload } else { ArchiveDuty::Standby }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_continues_from_the_last_chunk_or_else_from_a_later_base() {
        for (log, base, log_base, expected) in [
            (None, None, 0, None),
            (Some(9), None, 0, None),
            (None, Some(5), 5, Some(5)),
            (Some(9), Some(5), 9, Some(9)),
            (Some(9), Some(5), 10, None),
            (Some(3), Some(5), 3, Some(3)),
            (Some(3), Some(5), 4, Some(5)),
        ] {
            let end = ArchiveEnd::new(log, base);
            assert_eq!(end.continuation(log_base), expected, "{end:?} above {log_base}");
        }
    }

    #[test]
    fn log_is_kept_up_to_its_limit_and_briefly_despite_a_full_disk() {
        let task = |lag_ms| ArchiveTask { archived: 7, lag_ms, ..ArchiveTask::default() };
        assert_eq!(task(GRACE_MS).log_floor(100, 100, 100), 7);
        assert_eq!(task(0).log_floor(101, 100, 1_000), Index::MAX);
        assert_eq!(task(GRACE_MS - 1).log_floor(100, 100, 0), 7);
        assert_eq!(task(GRACE_MS).log_floor(100, 100, 99), Index::MAX);
    }
}
