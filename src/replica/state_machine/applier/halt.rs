//! Halts: what a replica does about a committed entry that panics.
//!
//! ```text
//!  panic on the event loop ──► Unloaded ──► Loading ──► the entry runs on a worker's copy
//!                                              │              │ panics        │ succeeds
//!                                              ▼              ▼               ▼
//!                                            Lost           Failed       the halt is over
//! ```
//!
//! Raft goes on during a halt, because it needs no keyspace. A replica never decides alone to leave
//! a command out. `Failed` ends with a committed skip entry, with a snapshot from a leader that has
//! applied the entry, or with another attempt as the leader. `Lost` ends only with a snapshot. The
//! leader's side of this is in `control/halts.rs`.
//!
//! A leader that has logged a hold goes from `Loading` straight to `Failed`, because it has
//! promised not to run the entry before a skip entry is committed.
//!
//! Once a command has panicked, all entries with a command of that name run on a worker's copy
//! until the process ends. Its next panic then damages only that copy, and needs no reload. The
//! other commands of its entry stay on the event loop.

use std::collections::{BTreeSet, VecDeque};

use raftkv_raft::Raft;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::command::decode;
use raftkv_storage::keyspace::containment::{Diagnosis, Fingerprint, Skips};
use raftkv_storage::types::{Entry, EntryId, Index, Payload, Term};

use crate::state_machine::peers::report::ApplyReport;

/// The skip entries that are kept even if a snapshot covers them, for lagging followers.
const SKIPS_KEPT: usize = 4096;
/// How often a reload that has failed on the disk is repeated, and the wait before each attempt.
const RELOAD_RETRIES: u32 = 3;
const RELOAD_RETRY_MS: u64 = 1_000;
/// How long a replica reports a command that it could not apply.
const CULPRIT_MS: u64 = 600_000;

/// A job for a worker thread: to load the state after an entry from this node's disk.
#[derive(Clone, Debug)]
pub struct Reload {
    /// The last entry to apply. It is committed, and durable on this node.
    pub through: EntryId,
    /// The committed skip entries that the log on disk may lack.
    pub skips: Skips,
}

/// The reason why a [`Reload`] has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadError {
    /// A file could not be read. The replica tries again a few times.
    Disk,
    /// The files do not lead to that state, so the replica needs a snapshot from the leader.
    Unreachable,
}

/// The result of a [`Reload`].
#[derive(Debug)]
pub struct Reloaded {
    pub(super) through: Index,
    pub(super) result: Result<Keyspace, ReloadError>,
}

impl Reload {
    /// Ends the job with the state after [`Reload::through`].
    #[must_use]
    pub fn finish(self, result: Result<Keyspace, ReloadError>) -> Reloaded {
        Reloaded { through: self.through.index, result }
    }
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// The keys are dropped. A reload starts once this monotonic time has come.
    Unloaded(u64),
    Loading,
    /// The keys are dropped, and the disk cannot restore them.
    Lost,
    /// The keys are intact, and the entry has panicked on a copy or is under this node's hold.
    Failed(Box<Failure>),
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) diagnosis: Diagnosis,
    /// The term in which this node led when the entry failed, if it did.
    pub(crate) leader_term: Option<Term>,
    /// The last skip entry that the attempt has taken into account, or zero.
    pub(super) last_skip: Index,
}

/// The state of a replica that cannot apply its next entry.
#[derive(Debug)]
pub(crate) struct Halt {
    /// The index of that entry.
    pub(crate) index: Index,
    pub(crate) stage: Stage,
    /// The monotonic time at which the halt began.
    pub(crate) since_ms: u64,
    /// The reloads that have been repeated.
    retries: u32,
    /// If this node has logged a hold, the stage that follows the reload.
    hold: Option<Box<Failure>>,
}

impl Halt {
    pub(crate) fn failure(&self) -> Option<&Failure> {
        if let Stage::Failed(failure) = &self.stage { Some(failure) } else { None }
    }

    /// Returns whether this node will not apply the entry unless another node or a skip helps.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self.stage, Stage::Failed(_) | Stage::Lost)
    }
}

/// A replica's knowledge of panics and of skip entries.
#[derive(Debug, Default)]
pub(crate) struct Containment {
    pub(crate) halt: Option<Halt>,
    /// The skip entries in the log, committed or not.
    pub(crate) skips: Skips,
    /// A skip entry that arrived after this replica had applied a part of its range without it.
    pub(super) late_skip: Option<Index>,
    /// The entry that has panicked on the event loop.
    pub(super) retried: Index,
    /// The IDs of the commands that have panicked.
    suspects: BTreeSet<u16>,
    /// The commands that this node could not apply although a leader could, each with the monotonic
    /// time of that discovery.
    culprits: VecDeque<(Fingerprint, u64)>,
    /// On the leader, the fingerprints of the commands that too many followers cannot apply.
    pub(crate) refused: BTreeSet<u64>,
    /// The index of the last snapshot that has ended a halt, and that the disk does not have.
    pub(crate) adopted: Index,
}

impl Containment {
    /// Starts with the skip entries of a log that the keyspace reflects up to `applied`.
    pub(super) fn new(skips: Skips, applied: Index) -> Self {
        let late_skip = skips.ranges_with(applied).next().map(|range| range.end);
        Self { skips, late_skip, ..Self::default() }
    }

    /// Follows the entries that Raft has appended. `applied` is the last that the keyspace
    /// reflects.
    #[inline]
    pub(super) fn observe(&mut self, entries: &[Entry], applied: Index, raft: &Raft) {
        for entry in entries {
            let index = entry.id.index;
            if !self.skips.is_empty() {
                self.skips.truncate(index);
                self.late_skip.take_if(|late| *late >= index);
                self.skips.prune(applied.min(raft.log_floor()), SKIPS_KEPT);
            }
            if self.skips.note(entry).is_some_and(|start| start <= applied) {
                self.late_skip.get_or_insert(index);
            }
        }
    }

    /// Returns whether nothing here affects the next entry.
    #[inline]
    pub(super) fn is_idle(&self, next: Index) -> bool {
        self.halt.is_none()
            && self.suspects.is_empty()
            && self.refused.is_empty()
            && self.retried != next
            && !self.has_skip_after(next)
    }

    #[inline]
    pub(crate) fn has_skip_after(&self, index: Index) -> bool {
        !self.skips.is_empty() && self.skips.last() > index
    }

    /// Returns the last skip entry whose range contains an entry, or zero.
    pub(crate) fn last_skip_of(&self, index: Index) -> Index {
        self.skips.ranges_with(index).last().map_or(0, |range| range.end)
    }

    /// Returns whether the log has a skip entry for the failed entry that has not been tried yet.
    pub(crate) fn has_untried_skip(&self, halt: &Halt) -> bool {
        halt.failure().is_some_and(|it| self.last_skip_of(halt.index) > it.last_skip)
    }

    /// Returns whether the entry must run on a worker's copy, because it may panic.
    pub(super) fn needs_copy(&self, entry: &Entry) -> bool {
        let Payload::Command(payload) = &entry.payload else { return false };
        let Ok((_, commands)) = decode(payload) else { return false };
        entry.id.index == self.retried || commands.specs().any(|it| self.suspects.contains(&it.id))
    }

    pub(super) fn suspect(&mut self, command_ids: impl IntoIterator<Item = u16>) {
        self.suspects.extend(command_ids);
    }

    pub(super) fn begin(&mut self, index: Index, stage: Stage, now_ms: u64) {
        self.halt = Some(Halt { index, stage, since_ms: now_ms, retries: 0, hold: None });
    }

    /// Returns the entry whose panic has caused the current reload, unless this node has already
    /// logged a hold on it in `term`.
    pub(crate) fn needs_hold(&self, term: Term) -> Option<Index> {
        let halt = self.halt.as_ref().filter(|it| !it.is_final() && it.index == self.retried)?;
        halt.hold.as_ref().is_none_or(|it| it.leader_term != Some(term)).then_some(halt.index)
    }

    pub(crate) fn note_hold(&mut self, index: Index, term: Term) {
        let (diagnosis, last_skip) = (Diagnosis::unexamined(index), self.last_skip_of(index));
        if let Some(halt) = &mut self.halt {
            halt.hold = Some(Box::new(Failure { diagnosis, leader_term: Some(term), last_skip }));
        }
    }

    /// Takes the result of a reload, and returns it if it ends the current one.
    pub(super) fn finish_reload(
        &mut self,
        reloaded: Reloaded,
        now_ms: u64,
    ) -> Result<Keyspace, Option<Box<Keyspace>>> {
        let is_awaited =
            |it: &&mut Halt| matches!(it.stage, Stage::Loading) && it.index == reloaded.through + 1;
        let Some(halt) = self.halt.as_mut().filter(is_awaited) else {
            return Err(reloaded.result.ok().map(Box::new));
        };
        halt.stage = match reloaded.result {
            Ok(keyspace) => {
                let (index, hold) = (halt.index, halt.hold.take());
                self.halt = None;
                hold.into_iter().for_each(|it| self.begin(index, Stage::Failed(it), now_ms));
                return Ok(keyspace);
            }
            Err(ReloadError::Disk) if halt.retries < RELOAD_RETRIES => {
                halt.retries += 1;
                Stage::Unloaded(now_ms + RELOAD_RETRY_MS)
            }
            Err(_) => Stage::Lost,
        };
        Err(None)
    }

    /// Ends the halt, because a snapshot at `index` has replaced the keyspace.
    pub(super) fn end_with_snapshot(&mut self, index: Index, now_ms: u64) {
        self.late_skip.take_if(|late| *late <= index);
        let Some(Halt { stage: Stage::Failed(failure), .. }) = self.halt.take() else { return };
        self.culprits.extend(failure.diagnosis.culprits.iter().map(|it| (*it, now_ms)));
        self.culprits.drain(..self.culprits.len().saturating_sub(ApplyReport::CULPRITS_MAX));
    }

    /// Returns the fingerprints of the commands that only a snapshot has got this node past. After
    /// a second such call on one key, the fingerprint covers that command's calls on the key.
    pub(crate) fn culprits(&self, now_ms: u64) -> Vec<u64> {
        let recent = self.culprits.iter().filter(|(_, at_ms)| now_ms < at_ms + CULPRIT_MS);
        let is_repeated = |key| recent.clone().filter(|(it, _)| it.key == key).count() > 1;
        recent.clone().map(|(it, _)| if is_repeated(it.key) { it.key } else { it.call }).collect()
    }
}
