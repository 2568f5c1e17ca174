//! Log writer with group commit: appends all queued writes, syncs once, then releases their
//! messages.
//!
//! Jobs that arrive during an fsync share the next one.

use std::num::NonZeroUsize;

use raftkv_raft::{Envelope, Write};
use raftkv_storage::Error;
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::{FeatureLevel, View};
use raftkv_storage::snapshot::SnapshotWriter;
use raftkv_storage::types::{ClusterId, Index, SnapshotMeta};
use raftkv_storage::wal::{Record, Wal};

use super::{Job, WriteJob, Written, feature_level, size};

/// Owns the log and the data directory, and runs jobs in order.
pub struct Writer {
    data_dir: DataDir,
    wal: Wal,
    /// Queued jobs that have not started.
    waiting: Vec<Job>,
    /// A batch that could not be appended because the disk is full.
    stalled: Option<Batch>,
    /// The target of an unfinished compaction. No queued write overwrites an entry up to it.
    compacting: Option<Index>,
    /// The most segments that one run removes, unless the disk is full.
    compaction_step: usize,
}

/// The result of running the queued jobs.
#[derive(Debug)]
pub enum Progress {
    /// The jobs are durable.
    Written(Written),
    /// The disk is full. Nothing was written, so a retry is safe: at once after a [`Job::Compact`],
    /// or else later.
    Full(Error),
}

/// Jobs that share a sync.
#[derive(Default)]
struct Batch {
    writes: Vec<Write>,
    committed: Index,
    cluster: Option<ClusterId>,
    compact: Option<Index>,
    written: Written,
}

impl Writer {
    /// Creates a writer for a recovered log.
    #[must_use]
    pub fn new(data_dir: DataDir, wal: Wal) -> Self {
        let (waiting, compaction_step) = (Vec::new(), usize::MAX);
        Self { data_dir, wal, waiting, stalled: None, compacting: None, compaction_step }
    }

    /// Limits the segments that one run removes, because each costs a directory sync that delays
    /// the run's writes. The writer is not [idle](Writer::is_idle) until all are removed.
    #[must_use]
    pub fn with_compaction_step(mut self, segments: NonZeroUsize) -> Self {
        self.compaction_step = segments.get();
        self
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data_dir(&self) -> &DataDir {
        &self.data_dir
    }

    /// Queues a job for the next call of [`Writer::run`].
    pub fn push(&mut self, job: Job) {
        match (job, &mut self.stalled) {
            // Compaction frees space for the stalled batch.
            (Job::Compact(through), Some(stalled)) => {
                stalled.compact = stalled.compact.max(Some(through));
            }
            (job, _) => self.waiting.push(job),
        }
    }

    /// See [`Wal::trim_spares`].
    pub fn trim_spares(&mut self) {
        self.wal.trim_spares();
    }

    /// See [`Wal::set_free_bytes`].
    pub fn set_free_bytes(&mut self, bytes: u64) {
        self.wal.set_free_bytes(bytes);
    }

    /// See [`Wal::set_idle`].
    pub fn set_idle(&mut self) {
        self.wal.set_idle();
    }

    /// Returns whether there is nothing to do.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.stalled.is_none() && self.compacting.is_none()
    }

    /// Appends all queued writes, syncs once, and returns the messages that waited for them.
    ///
    /// After an error, unreported writes may not be durable, and the process must exit.
    pub fn run(&mut self) -> Result<Progress, Error> {
        let mut batch = match self.stalled.take() {
            Some(stalled) => stalled,
            None => match self.record_feature_level() {
                Err(error) if error.is_no_space() => {
                    self.compact(usize::MAX)?;
                    self.compact_early()?;
                    return Ok(Progress::Full(error));
                }
                recorded => recorded.and_then(|()| self.begin())?,
            },
        };
        let mut records = Vec::with_capacity(batch.writes.iter().map(|it| it.entries.len()).sum());
        for write in &batch.writes {
            push_records(write, &mut records);
        }
        if !records.is_empty() {
            match self.wal.append_with_commit(&records, batch.committed) {
                Err(error) if error.is_no_space() && !self.wal.is_poisoned() => {
                    self.compact(usize::MAX)?;
                    if let Some(through) = batch.compact {
                        self.free_space(through, &records)?;
                    }
                    drop(records);
                    self.stalled = Some(batch);
                    return Ok(Progress::Full(error));
                }
                appended => appended?,
            }
            self.wal.sync()?;
        }
        // After the sync, because VOTE may state that the log is complete.
        self.record_vote(&batch.writes)?;
        // Also after the sync: the log must contain the cluster id before IDENTITY does.
        if let Some(cluster) = batch.cluster {
            self.data_dir.record_identity(Some(cluster))?;
            self.wal.set_cluster(cluster);
        }
        // After the earlier writes, which may overwrite the entries that compaction removes.
        self.compacting = self.compacting.max(batch.compact.take());
        self.compact(self.compaction_step)?;
        Ok(Progress::Written(batch.written))
    }

    /// Continues the unfinished compaction, if there is one.
    fn compact(&mut self, segments_max: usize) -> Result<(), Error> {
        if let Some(through) = self.compacting
            && self.wal.compact_at_most(through, segments_max)? < segments_max
        {
            self.compacting = None;
        }
        Ok(())
    }

    /// Durably updates VOTE: the second copy of the term and vote, the recovery mark, and the
    /// number of the last log segment.
    fn record_vote(&mut self, writes: &[Write]) -> Result<(), Error> {
        let last = writes.iter().rev().find_map(|write| write.hard_state);
        let hard_state = last.unwrap_or(self.data_dir.hard_state());
        let is_recovering =
            self.data_dir.is_recovering() && !writes.iter().any(|write| write.recovered);
        self.data_dir.record_vote(hard_state, is_recovering)?;
        self.data_dir.record_segment(self.wal.segment())
    }

    /// Appends a marker that tells recovery that the last batch was synced. A full disk is not an
    /// error here.
    pub fn mark(&mut self) -> Result<(), Error> {
        match self.wal.mark() {
            Err(error) if error.is_no_space() && !self.wal.is_poisoned() => Ok(()),
            marked => marked.and_then(|()| self.data_dir.record_segment(self.wal.segment())),
        }
    }

    /// Raises the directory format before a waiting entry or snapshot that needs it is written.
    fn record_feature_level(&mut self) -> Result<(), Error> {
        if self.data_dir.feature_level() >= FeatureLevel::LATEST.0 {
            return Ok(());
        }
        for job in &self.waiting {
            let Job::Write(job) = job else { continue };
            let snapshot = job.received.as_ref().map_or(1, |received| received.feature_level);
            self.data_dir.record_feature_level(snapshot.max(feature_level(&job.write.entries)))?;
        }
        Ok(())
    }

    /// Runs the waiting compactions ahead of the waiting writes, to free disk space.
    fn compact_early(&mut self) -> Result<(), Error> {
        let through = self.waiting.iter().filter_map(|job| match job {
            Job::Compact(through) => Some(*through),
            _ => None,
        });
        through.max().map_or(Ok(()), |through| self.free_space(through, &[]))
    }

    /// Collects the queued jobs into a batch, and installs their snapshots.
    fn begin(&mut self) -> Result<Batch, Error> {
        let mut batch =
            Batch { writes: Vec::with_capacity(self.waiting.len()), ..Batch::default() };
        let written = &mut batch.written;
        for job in self.waiting.drain(..) {
            match job {
                Job::Write(job) => {
                    let WriteJob { write, received, committed, after_sync } = *job;
                    batch.committed = committed;
                    if after_sync.iter().any(Envelope::is_recovery_mark) {
                        // Before the term is stored: a term without the mark identifies a voter.
                        self.data_dir.record_vote(self.data_dir.hard_state(), true)?;
                        batch.writes.iter_mut().for_each(|earlier| earlier.recovered = false);
                    }
                    written.writes += 1;
                    written.bytes += size(&write);
                    written.promises.extend(after_sync);
                    if let Some(received) = received {
                        // Install the snapshot before logging the reset. Recovery handles a
                        // snapshot that is newer than the log, but not a log whose snapshot is
                        // missing.
                        let meta = received.meta.clone();
                        written.installed = Some((received.install()?, meta));
                    }
                    let snapshot = write.snapshot.as_ref().map(|meta| meta.last);
                    let last = write.entries.last().map(|entry| entry.id);
                    written.persisted = last.or(snapshot).or(written.persisted);
                    batch.writes.push(write);
                }
                Job::Compact(through) => batch.compact = batch.compact.max(Some(through)),
                Job::SetCluster(id) => batch.cluster = Some(id),
            }
        }
        Ok(batch)
    }

    /// Compacts the log, but keeps the segments that stalled or queued writes will overwrite.
    fn free_space(&mut self, through: Index, records: &[Record<'_>]) -> Result<(), Error> {
        let mut queued = Vec::new();
        for job in &self.waiting {
            let Job::Write(job) = job else { continue };
            if job.write.snapshot.is_some() {
                // A reset makes the whole earlier log obsolete.
                break;
            }
            push_records(&job.write, &mut queued);
        }
        match first_index(records).min(first_index(&queued)).checked_sub(1) {
            Some(kept) => self.wal.compact(through.min(kept)),
            None => Ok(()),
        }
    }
}

/// Writes a snapshot of this view, durably, and returns its file.
/// `throttle` is as in [`SnapshotWriter::with_throttle`].
pub fn write_snapshot(
    dir: impl Into<Place>,
    meta: &SnapshotMeta,
    view: View,
    throttle: impl FnMut(usize) + Send + 'static,
) -> Result<Place, Error> {
    let dir = dir.into();
    let mut writer = SnapshotWriter::create(&dir, meta)?.with_throttle(throttle);
    view.write_to(&mut writer).map_err(Error::io("write", &dir))?;
    writer.finish()
}

/// Returns the lowest index that the records write. Entries below it are unchanged.
fn first_index(records: &[Record<'_>]) -> Index {
    let index = |record: &Record<'_>| match record {
        Record::Entry(entry) => Some(entry.id.index),
        Record::Reset(_) => Some(0),
        Record::HardState(_) | Record::Padding(_) => None,
    };
    records.iter().filter_map(index).min().unwrap_or(Index::MAX)
}

fn push_records<'a>(write: &'a Write, records: &mut Vec<Record<'a>>) {
    if let Some(meta) = &write.snapshot {
        records.push(Record::Reset(meta.last));
    }
    if let Some(hard_state) = write.hard_state {
        records.push(Record::HardState(hard_state));
    }
    records.extend(write.entries.iter().map(Record::Entry));
}

#[cfg(test)]
mod tests {
    use raftkv_storage::types::{Entry, EntryId, NodeId, Payload};
    use raftkv_storage::wal::{SEGMENT_BYTES_MIN, WalOptions};

    use super::*;
    use crate::persist::Queue;

    fn job(term: u64, indexes: std::ops::RangeInclusive<Index>) -> Job {
        let payload = || Payload::Command(vec![0; SEGMENT_BYTES_MIN / 4].into());
        let entry = |index| Entry { id: EntryId { term, index }, payload: payload() };
        let write = Write { entries: indexes.map(entry).collect(), ..Write::default() };
        Queue::default().write(write, None, Vec::new()).0.expect("there is something to write")
    }

    #[test]
    fn early_compaction_keeps_segments_that_queued_writes_overwrite() {
        let node: NodeId = "A".parse().expect("a name");
        let dir = tempfile::tempdir().expect("a directory");
        let data_dir = DataDir::open(dir.path(), node).expect("it is new");
        let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::new(node) };
        let (wal, _) = Wal::open(data_dir.wal_dir(), options.clone()).expect("it is new");
        let mut writer = Writer::new(data_dir, wal);
        writer.push(job(1, 1..=12));
        writer.run().expect("the disk has free space");
        // A snapshot already covers these committed entries of a newer leader.
        writer.push(job(2, 5..=12));
        writer.free_space(12, &[]).expect("segments can be removed");
        writer.run().expect("the disk has free space");
        drop(writer);
        let (_, recovered) = Wal::open(dir.path().join("wal"), options).expect("it is whole");
        let terms: Vec<u64> = recovered.entries.iter().map(|entry| entry.id.term).collect();
        assert_eq!((recovered.base.index, terms), (4, vec![2; 8]));
    }
}
