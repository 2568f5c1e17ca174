//! A node's metrics and diagnostic logs: the source of `/metrics`, INFO, SLOWLOG, LATENCY and
//! MONITOR.
//!
//! The node and both frontends share one [`Metrics`], through
//! [`Services`](crate::backend::Services). Recording takes a few atomic additions per batch, and no
//! lock or allocation.
//!
//! A command's *duration* is the time that its batch spends in the store, measured on the node that
//! the client is connected to. `docs/reference/metrics.md` has the details.

pub(crate) mod activity;
pub(crate) mod commands;
mod counter;
mod defences;
pub(crate) mod exposition;
mod histogram;
pub(crate) mod latency;
pub(crate) mod monitor;
pub(crate) mod slowlog;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::{DbIndex, Lookups};

use activity::ActivityRecorder;
use commands::CommandStats;
use histogram::Histogram;
use latency::{LatencyEvent, LatencyMonitor};
use monitor::MonitorFeed;
use slowlog::SlowLog;

pub use counter::{Counter, Gauge};
pub(crate) use counter::{Occupancy, Occupant};
pub use defences::{Defence, Defences};
pub use histogram::Buckets;

/// Everything that one node measures. The node writes the public fields.
#[derive(Debug)]
pub struct Metrics {
    /// Terms in which this node has become a candidate.
    pub elections: Counter,
    /// Terms in which this node has learned of a leader.
    pub leader_changes: Counter,
    /// Expired keys that this replica has removed.
    pub expired_keys: Counter,
    /// Expired keys that this replica has removed as the leader.
    pub expired_keys_as_leader: Counter,
    /// Expired hash fields that this replica has removed.
    pub expired_fields: Counter,
    /// Expired hash fields that this replica has removed as the leader.
    pub expired_fields_as_leader: Counter,
    /// Cache keys that this replica has evicted.
    pub evicted_keys: Counter,
    /// Cache keys that this replica has evicted as the leader.
    pub evicted_keys_as_leader: Counter,
    /// Snapshots that this node has received from a leader.
    pub snapshots_installed: Counter,
    /// Snapshots that this node has delivered to a follower.
    pub snapshots_sent: Counter,
    /// Snapshots that this node could not write.
    pub snapshot_failures: Counter,
    /// Scheduled backups that have failed.
    pub backup_failures: Counter,
    /// Failed requests to the log archive.
    pub archive_failures: Counter,
    /// The bytes that this node has sent to its RESP clients.
    pub reply_bytes: Counter,
    /// The age of the oldest committed entry that is not in the log archive, in milliseconds.
    pub archive_lag_ms: Gauge,
    /// The highest index that can be restored from the log archive.
    pub archived_index: Gauge,
    /// The voters of the configuration in force.
    pub voters: Gauge,
    /// The free space of the data directory's file system, for an unprivileged process.
    pub disk_available_bytes: Gauge,
    /// The size of that file system.
    pub disk_total_bytes: Gauge,
    /// The Unix time in seconds at which the first certificate of the chain or CA file expires.
    pub certificate_expiry_s: Gauge,
    /// The Unix time in seconds of the last complete backup from this node.
    pub last_backup_s: Gauge,
    /// 1 while the keyspace is being defragmented, otherwise 0.
    pub defragmenting: Gauge,
    /// The actions of this node's defences.
    pub defences: Defences,

    dataset_peak_bytes: AtomicU64,
    pub(crate) keyspace_hits: Counter,
    pub(crate) keyspace_misses: Counter,
    pub(crate) http_requests: Counter,
    /// The commands that scripts have run.
    pub(crate) script_calls: Counter,
    pub(crate) resp_clients: Occupancy,
    pub(crate) http_clients: Occupancy,
    pub(crate) blocked_clients: Occupancy,
    pub(crate) commands: CommandStats,
    pub(crate) latency: LatencyMonitor,
    pub(crate) slowlog: SlowLog,
    pub(crate) monitors: MonitorFeed,
    pub(crate) activity: ActivityRecorder,
    fsync: Histogram,
    commit: Histogram,
    /// Commands count in only one of these two, which halves the cost of a read.
    read: Histogram,
    other_commands: Histogram,
    snapshot: Histogram,
    started_s: u64,
}

/// Cumulative totals since the node started, for live charts. Subtract two of them to get rates
/// and percentiles; CONFIG RESETSTAT does not affect them.
#[derive(Clone, Debug)]
pub struct Totals {
    /// The commands that this node has run for its RESP clients, and its HTTP key requests. Refused
    /// commands and the calls of scripts are not included.
    pub commands: u64,
    /// The time from a log entry's proposal to its commit. It grows only on the leader.
    pub commit: Buckets,
    /// The duration of commands in batches that only read.
    pub read: Buckets,
    /// The duration of all commands.
    pub command: Buckets,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            elections: Counter::default(),
            leader_changes: Counter::default(),
            expired_keys: Counter::default(),
            expired_keys_as_leader: Counter::default(),
            expired_fields: Counter::default(),
            expired_fields_as_leader: Counter::default(),
            evicted_keys: Counter::default(),
            evicted_keys_as_leader: Counter::default(),
            snapshots_installed: Counter::default(),
            snapshots_sent: Counter::default(),
            snapshot_failures: Counter::default(),
            backup_failures: Counter::default(),
            archive_failures: Counter::default(),
            reply_bytes: Counter::default(),
            archive_lag_ms: Gauge::default(),
            archived_index: Gauge::default(),
            voters: Gauge::default(),
            disk_available_bytes: Gauge::default(),
            disk_total_bytes: Gauge::default(),
            certificate_expiry_s: Gauge::default(),
            last_backup_s: Gauge::default(),
            defragmenting: Gauge::default(),
            defences: Defences::default(),
            dataset_peak_bytes: AtomicU64::new(0),
            keyspace_hits: Counter::default(),
            keyspace_misses: Counter::default(),
            http_requests: Counter::default(),
            script_calls: Counter::default(),
            resp_clients: Occupancy::default(),
            http_clients: Occupancy::default(),
            blocked_clients: Occupancy::default(),
            commands: CommandStats::default(),
            latency: LatencyMonitor::default(),
            slowlog: SlowLog::default(),
            monitors: MonitorFeed::default(),
            activity: ActivityRecorder::default(),
            fsync: Histogram::new(histogram::REQUEST_BOUNDS_NS),
            commit: Histogram::new(histogram::REQUEST_BOUNDS_NS),
            read: Histogram::new(histogram::REQUEST_BOUNDS_NS),
            other_commands: Histogram::new(histogram::REQUEST_BOUNDS_NS),
            snapshot: Histogram::new(histogram::SNAPSHOT_BOUNDS_NS),
            started_s: counter::unix_s(SystemTime::now()),
        }
    }
}

impl Metrics {
    /// Shows a call from a script to MONITOR clients. `spec` is that of the command or subcommand.
    #[inline]
    pub fn show_script_call(&self, db: DbIndex, spec: &Spec, name: &[u8], args: &[&[u8]]) {
        self.monitors.show(db, &"lua", slowlog::Words { spec, name, args });
    }

    /// Returns the totals for live charts. It reads a few dozen atomics, and takes no lock.
    #[must_use]
    pub fn totals(&self) -> Totals {
        let (commit, read) = (self.commit.buckets(), self.read.buckets());
        let command = self.other_commands.buckets().merged_with(&read);
        Totals { commands: command.count(), commit, read, command }
    }

    /// Records the size of the data, and returns the largest so far.
    pub fn record_dataset_bytes(&self, bytes: u64) -> u64 {
        self.dataset_peak_bytes.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    /// Records the time to write and sync one batch of the log.
    pub fn record_fsync(&self, duration: Duration) {
        self.fsync.record(duration, 1);
        self.latency.record(LatencyEvent::Fsync, duration);
    }

    /// Records the time from the proposal of some entries to their commit.
    pub fn record_commit(&self, duration: Duration, entries: u64) {
        self.commit.record(duration, entries);
        self.latency.record(LatencyEvent::Commit, duration);
    }

    /// Records a snapshot that this node has written.
    pub fn record_snapshot(&self, duration: Duration) {
        self.snapshot.record(duration, 1);
    }

    /// Records that a request is withdrawn, because its client has left.
    pub(crate) fn record_departure(&self) {
        let action =
            "a client has left during a delay; dropping its requests that have not started";
        self.defences.record(Defence::Withdraw, &action);
    }

    /// Records keyspace hits and misses.
    pub fn record_lookups(&self, lookups: Lookups) {
        self.keyspace_hits.add(lookups.hits);
        self.keyspace_misses.add(lookups.misses);
    }

    /// Records the duration that some commands share. `is_read` means that their batch has
    /// succeeded and had no writes.
    pub(crate) fn record_commands(&self, duration: Duration, commands: u64, is_read: bool) {
        let histogram = if is_read { &self.read } else { &self.other_commands };
        histogram.record(duration, commands);
        self.latency.record(LatencyEvent::Command, duration);
    }

    /// CONFIG RESETSTAT: zeroes what INFO shows. The counters of `/metrics` keep growing.
    pub(crate) fn reset_info(&self) {
        let expired = [&self.expired_keys, &self.expired_keys_as_leader];
        let fields = [&self.expired_fields, &self.expired_fields_as_leader];
        let evicted = [&self.evicted_keys, &self.evicted_keys_as_leader];
        let others = [&self.keyspace_hits, &self.keyspace_misses, &self.script_calls];
        expired.into_iter().chain(fields).chain(evicted).chain(others).for_each(Counter::reset);
        self.commands.reset();
    }
}
