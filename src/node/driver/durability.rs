//! Durability: coordinates the disk thread, snapshots, the archive and the compaction of the log.

use std::sync::Arc;

use raftkv_raft::Envelope;
use raftkv_replica::{Input, Replica, Sample};
use raftkv_transport::Transport;
use tokio::time::Instant;
use tracing::info;

use super::fatal::Fatal;
use crate::backup::archive::Archiver;
use crate::disk::snapshots::{Snapshots, Space, Taken};
use crate::disk::{Disk, Done};
use crate::shared::NodeShared;

#[derive(Debug)]
pub(crate) struct Durability {
    pub(super) disk: Disk,
    pub(super) snapshots: Snapshots,
    pub(super) archiver: Option<Archiver>,
    shared: Arc<NodeShared>,
    snapshot_since: Option<Instant>,
}

impl Durability {
    pub(crate) fn new(
        disk: Disk,
        snapshots: Snapshots,
        archiver: Option<Archiver>,
        shared: Arc<NodeShared>,
    ) -> Self {
        Self { disk, snapshots, archiver, shared, snapshot_since: None }
    }

    /// Handles a result of the disk thread. Returns the messages that were waiting for that sync.
    pub(super) fn handle_done(
        &mut self,
        done: Done,
        replica: &mut Replica,
        transport: &Transport,
    ) -> Result<Vec<Envelope>, Fatal> {
        let (written, at) = done?;
        let pending_bytes = self.disk.pending_bytes();
        let duration = self.disk.written(&written, at);
        if written.has_writes() {
            self.shared.queue.record_sync(duration);
            let bytes = (pending_bytes - self.disk.pending_bytes()) as u64;
            let us = duration.as_micros() as u64;
            replica.handle(Input::Measured(Sample::Sync { us, bytes }));
        }
        if let Some(last) = written.persisted {
            replica.handle(Input::Persisted(last));
        }
        if let Some((path, meta)) = written.installed {
            info!(snapshot = %meta.last, "installed snapshot");
            self.snapshots.note_installed(&path);
            self.shared.metrics.snapshots_installed.add(1);
            self.disk.set_snapshot(meta.last.index);
            self.compact_log(replica);
            transport.set_snapshot(path, meta);
        }
        Ok(written.promises)
    }

    pub(super) fn is_taking_snapshot(&self) -> bool {
        self.snapshot_since.is_some()
    }

    pub(super) fn tick(&mut self, replica: &mut Replica) {
        let owns_slots = self.shared.shards.as_ref().is_none_or(|shards| shards.is_serving());
        self.archiver.iter().for_each(|archiver| archiver.tick(replica, owns_slots));
        self.schedule_snapshot(replica);
        self.compact_log(replica);
    }

    fn schedule_snapshot(&mut self, replica: &Replica) {
        if !replica.can_snapshot() {
            return;
        }
        let (raft, data_bytes) = (replica.raft(), replica.keyspace().used_memory());
        self.snapshots.observe_data(data_bytes);
        self.shared.backup_schedule.note_data_bytes(data_bytes);
        self.snapshots.observe_space(Space {
            free_bytes: self.disk.free_bytes(),
            data_bytes,
            log_bytes: raft.bytes_above_snapshot(),
            stored_log_bytes: raft.stored_log_bytes(),
        });
        if self.snapshots.is_due(replica.bytes_since_snapshot(), replica.wants_snapshot()) {
            let newest = raft.snapshot();
            let (meta, view) = replica.snapshot();
            // An offloaded entry may still be holding back the applied index.
            if meta.last > newest {
                self.snapshots.take(meta, view, raft.bytes_above_snapshot());
                self.snapshot_since = Some(Instant::now());
            } else {
                self.snapshots.skip();
            }
        }
    }

    /// Returns [`Snapshots::retention_bytes`], except that a full disk retains nothing.
    pub(super) fn retention_bytes(&self) -> (usize, usize) {
        if self.disk.is_full() { (0, 0) } else { self.snapshots.retention_bytes() }
    }

    /// Drops the segments that neither Raft nor the archive needs.
    fn compact_log(&mut self, replica: &mut Replica) {
        let (active, silent) = self.retention_bytes();
        replica.handle(Input::LogRetention(active, silent));
        let space_bytes = if self.disk.is_full() { 0 } else { self.snapshots.log_space_bytes() };
        let archived = self.archiver.as_ref().map(|it| it.log_floor(replica, space_bytes));
        let floor = replica.raft().log_floor();
        self.disk.compact(archived.map_or(floor, |archived| archived.min(floor)));
    }

    pub(super) fn handle_taken(
        &mut self,
        taken: Taken,
        replica: &mut Replica,
        transport: &Transport,
    ) {
        match self.snapshot_since.take() {
            Some(since) if taken.is_ok() => self.shared.metrics.record_snapshot(since.elapsed()),
            _ => self.shared.metrics.snapshot_failures.add(1),
        }
        self.snapshots.note(&taken);
        if let Ok((path, meta, _)) = taken {
            // The retention depends on the size of this snapshot.
            self.compact_log(replica);
            replica.handle(Input::SnapshotTaken(meta.last));
            self.disk.set_snapshot(meta.last.index);
            self.compact_log(replica);
            transport.set_snapshot(path, meta);
        }
    }

    /// Returns false while a follower must first take a snapshot or apply its entries. Only
    /// committed entries count, because it can get rid of those without hearing from the leader.
    pub(super) fn accepts_entries(&self, replica: &Replica) -> bool {
        let raft = replica.raft();
        let is_backlogged = replica.is_log_memory_full() && replica.applied() < raft.committed();
        !is_backlogged && !self.snapshots.is_overdue(raft.bytes_since_snapshot())
    }
}
