//! Forced recovery after quorum loss: turns one stopped node into a new one-node cluster.
//!
//! The node cannot know how much of its log was committed. Dropping an entry could lose an
//! acknowledged write, while keeping one only decides an unknown outcome. So all are applied.
//! The exception is an entry that aborts the process: the operator can have the recovery stop
//! before it.

use raftkv_storage::data_dir::Survivor;
use raftkv_storage::keyspace::{FeatureLevel, View};
use raftkv_storage::types::{Configuration, Entry, EntryId, Index, SnapshotMeta, Term};
use raftkv_storage::{Error, wal};

use super::new_cluster::{self, NewCluster};
use super::recovery::{check_no_gap, check_segments, holds, read_snapshot};
use super::replay::{find_skips, replay};
use super::state::State;
use crate::timeline::{self, Purpose};

/// The committed entries that are held in memory at once.
const LOG_MEMORY_BYTES: usize = 16 << 20;

/// A survivor's state, with its whole log applied in memory.
#[derive(Debug)]
pub struct ForcedRecovery {
    /// Its directory.
    pub survivor: Survivor,
    /// Its last entry. The best survivor has the highest term here, then the highest index.
    pub last: EntryId,
    /// The last entry that was applied. It is before `last` only if later entries are dropped.
    pub applied: EntryId,
    /// The latest term that it has seen.
    pub current_term: Term,
    /// Its latest configuration, committed or not.
    pub configuration: Configuration,
    /// The resulting keyspace.
    pub view: View,
    /// Whether the new cluster fences the old one, that is, tells its nodes to stop serving.
    pub fences: bool,
    /// Whether the other nodes of the survivor's site stay members, and are to vote.
    pub promotes_site: bool,
    /// Whether the old data is moved aside first. The caller must complete that move after a crash.
    pub keeps_old_data: bool,
    /// The log time at the last entry.
    time_ms: u64,
}

impl ForcedRecovery {
    /// Reads the snapshot and applies the log, but drops the entries after `through`. `announce` is
    /// given each entry before it is applied. Changes no file.
    pub fn prepare(
        survivor: Survivor,
        through: Index,
        announce: &mut dyn FnMut(&Entry),
    ) -> Result<Self, Error> {
        let (wal_dir, snapshot_dir) = (survivor.wal_dir(), survivor.snapshot_dir());
        let (newest, keyspace) = read_snapshot(&snapshot_dir)?;
        let (log, segment, reader) = wal::read_within(&wal_dir, survivor.node, LOG_MEMORY_BYTES)?;
        check_segments(&wal_dir, segment, survivor.segment)?;
        let mut state = State::new(keyspace, newest.as_ref().map(|newest| newest.meta.clone()));
        if state.last.index > through {
            let reason = format!("the snapshot already holds entries after index {through}");
            return Err(Error::refused(&snapshot_dir, reason));
        }
        let skips = find_skips(state.last, &reader, &log)?;
        replay(
            &mut state,
            (&reader, false),
            (log.base.index.min(through), &skips),
            &wal_dir,
            announce,
        )
        .map_err(|error| error.into_error(&wal_dir))?;
        if state.last.index < through {
            check_no_gap(&snapshot_dir, newest.as_ref(), state.last, &wal_dir, &log)?;
        }
        // After an interrupted snapshot install, the whole log is obsolete.
        let (is_current, applied) = (holds(log.base, &log.entries, state.last), state.last.index);
        let is_due = |entry: &&Entry| entry.id.index > applied && entry.id.index <= through;
        for entry in log.entries.iter().filter(is_due).take_while(|_| is_current) {
            announce(entry);
            state.apply(entry, &skips, &wal_dir)?;
        }
        let State { keyspace, last: applied, configuration } = state;
        let end = log.entries.last().map_or(log.base, |entry| entry.id);
        let last = if applied.index == through && end.index > through { end } else { applied };
        let Some(configuration) = configuration else {
            return Err(Error::missing(&wal_dir, "the log is empty: there is nothing to recover"));
        };
        if survivor.cluster.is_some() && survivor.cluster != configuration.cluster {
            let reason = "cluster id mismatch between the log and IDENTITY; check for files \
                          copied from another cluster";
            return Err(Error::refused(&wal_dir, reason));
        }
        let current_term = log.hard_state.term.max(last.term);
        Ok(Self {
            survivor,
            last,
            applied,
            current_term,
            configuration,
            view: keyspace.view(),
            fences: false,
            promotes_site: false,
            keeps_old_data: false,
            time_ms: keyspace.time_ms(),
        })
    }

    /// Atomically rewrites the directory. Returns the entry that the new log follows.
    pub fn commit(self, new: NewCluster) -> Result<EntryId, Error> {
        let dir = self.survivor.snapshot_dir();
        let old = EntryId { term: self.current_term, ..self.last };
        let (mut state, mut survivor) = (self.view.cluster().clone(), self.survivor);
        let old = new_cluster::take_version_offset(&mut state, old);
        let mut meta = new.first_snapshot(survivor.node, old, &dir)?;
        let parent = SnapshotMeta { last: self.applied, configuration: self.configuration };
        let purpose = Purpose::of_request(self.fences);
        if self.promotes_site {
            // The other nodes of the site may run the previous release.
            state.upgrade(FeatureLevel::PREVIOUS);
            let mut roster = timeline::begin(&state.roster, &parent, purpose);
            meta.configuration.learners = timeline::keep_site(
                &mut roster,
                &state.roster,
                &parent,
                survivor.node,
                self.time_ms,
            );
            timeline::switch::inherit(&mut state.reshard, purpose);
            state.roster = roster.into();
        } else {
            state = new_cluster::inherit(state, &parent, purpose);
        }
        if self.keeps_old_data {
            survivor = survivor.move_aside(new.id)?;
        }
        let view = self.view.with_cluster(state);
        survivor
            .reseed(&meta, |mut output| view.write_to(&mut output).map_err(Error::reading(&dir)))?;
        Ok(meta.last)
    }
}
