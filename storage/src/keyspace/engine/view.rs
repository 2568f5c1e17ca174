//! Immutable point-in-time view of the keyspace, for snapshots, digests and slow reads.

use std::io;

use super::read_report::ReadReport;
use super::reads::Reads;
use super::{blame, execute};
use crate::keyspace::db::audit::Flushed;
use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::lookups::Lookups;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::snapshot::{self, Preamble, Snapshot};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::panics::{NOT_EXECUTED, Panic};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::supervisor::Supervisor;
use crate::keyspace::rdb::export::{self, ExportOptions};
use crate::types::{DatabaseSize, Index};

/// The keyspace as it was at one index. Clones and drops without touching the keys; never changes.
#[derive(Clone, Debug)]
pub struct View {
    pub(super) state: Snapshot,
    pub(super) changed: u64,
}

impl View {
    /// Returns the state just before a flush. For a FLUSHDB, all other databases are empty.
    #[must_use]
    pub fn before(Flushed { time_ms, log_index, tables, cluster, .. }: Flushed) -> Self {
        Self { state: Snapshot { tables, cluster, now: time_ms, applied: log_index }, changed: 0 }
    }

    /// As [`Keyspace::read`](super::keyspace::Keyspace::read).
    #[must_use]
    pub fn read(&self, reads: &Reads, clock_ms: u64) -> Vec<Reply> {
        self.read_counted(reads, clock_ms).0
    }

    /// As [`View::read`], and also returns the hits and misses.
    #[must_use]
    pub fn read_counted(&self, reads: &Reads, clock_ms: u64) -> (Vec<Reply>, Lookups) {
        self.run(self.reader(), reads, clock_ms)
    }

    /// As [`View::read_counted`]. The commands that the supervisor stops get an error.
    #[must_use]
    pub fn read_supervised(
        &self,
        reads: &Reads,
        clock_ms: u64,
        supervisor: &dyn Supervisor,
    ) -> (Vec<Reply>, Lookups) {
        self.run(Reader { supervisor: Some(supervisor), ..self.reader() }, reads, clock_ms)
    }

    fn run(&self, reader: Reader<'_>, reads: &Reads, clock_ms: u64) -> (Vec<Reply>, Lookups) {
        let (replies, lookups) = execute::reads(reader, reads, clock_ms);
        (self.with_report(replies, reads), lookups)
    }

    /// Reports that the reads have aborted their thread, and returns an error for each.
    #[must_use]
    pub fn refuse_aborted(&self, reads: &Reads) -> Vec<Reply> {
        blame::report(&Panic::abort(), &mut [reads.commands()].into_iter());
        self.with_report(reads.commands().specs().map(|_| NOT_EXECUTED).collect(), reads)
    }

    fn with_report(&self, mut replies: Vec<Reply>, reads: &Reads) -> Vec<Reply> {
        if reads.wants_report {
            ReadReport::after(self.applied()).append_to(&mut replies);
        }
        replies
    }

    fn reader(&self) -> Reader<'_> {
        let Snapshot { tables, cluster, now, applied } = &self.state;
        Reader::new(tables, cluster, DbIndex::ZERO, *now, applied + cluster.version_offset)
    }

    /// Returns the replicated state beside the keys.
    #[must_use]
    pub fn cluster(&self) -> &ClusterState {
        &self.state.cluster
    }

    /// Returns all state but the keys.
    #[must_use]
    pub fn preamble(&self) -> Preamble {
        let Snapshot { cluster, now, applied, .. } = &self.state;
        Preamble { time_ms: *now, applied: *applied, cluster: cluster.clone() }
    }

    /// Returns a view of the same keys with another cluster state.
    #[must_use]
    pub fn with_cluster(mut self, cluster: ClusterState) -> Self {
        self.state.cluster = cluster;
        self
    }

    /// Returns the size of each non-empty database.
    pub fn databases(&self) -> impl Iterator<Item = DatabaseSize> {
        let sizes = self.state.tables.iter().map(|(db, table)| DatabaseSize {
            db: db.get(),
            keys: table.store.len(),
            expiring: table.deadlines.len(),
        });
        sizes.filter(|size| size.keys > 0)
    }

    /// Returns the number of hashes with field deadlines, for each database that has any.
    pub fn expiring_hashes(&self) -> impl Iterator<Item = (u8, usize)> {
        let tables = self.state.tables.iter();
        tables.map(|(db, table)| (db.get(), table.field_deadlines.len())).filter(|it| it.1 > 0)
    }

    /// Returns the index of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.state.applied
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.tables.keys()
    }

    /// Returns the bytes that count toward `maxmemory`.
    #[must_use]
    pub fn used_memory(&self) -> u64 {
        self.state.tables.used_memory()
    }

    /// Returns whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns how many keys have a deadline.
    #[must_use]
    pub fn expiring(&self) -> usize {
        self.databases().map(|size| size.expiring).sum()
    }

    /// Returns the number of key changes since the keyspace was created or loaded from a snapshot.
    /// The count is local to the node.
    #[must_use]
    pub fn changed(&self) -> u64 {
        self.changed
    }

    /// Returns a digest of everything a client could see: equal on all servers at the same index.
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.clone().into_digest()
    }

    /// As [`View::digest`], but releases each key once it is hashed, so that concurrent writes keep
    /// fewer old versions alive.
    #[must_use]
    pub fn into_digest(self) -> u128 {
        snapshot::digest(self.state)
    }

    /// Writes the snapshot encoding, whose order depends only on the contents. Each key is released
    /// once it is written, so that concurrent writes keep fewer old versions alive.
    ///
    /// # Errors
    ///
    /// Any error of the output.
    pub fn write_to(self, output: &mut impl io::Write) -> io::Result<()> {
        snapshot::write_to(self.state, output)
    }

    /// Encodes the unexpired keys and the function libraries as an RDB file, and passes it to
    /// `sink` in non-empty chunks. It has only the keys whose name `is_wanted` accepts.
    ///
    /// # Errors
    ///
    /// The first error of `sink`.
    pub fn export(
        self,
        options: ExportOptions,
        mut is_wanted: impl FnMut(&[u8]) -> bool,
        mut sink: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        export::write(self.state, options, &mut is_wanted, &mut sink)
    }
}
