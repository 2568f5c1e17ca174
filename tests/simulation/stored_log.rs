//! Stored log: servers evict applied entries, read them back for followers, and replay them from
//! the disk at start-up.

use raftkv_raft::{LogRead, Replayed};
use raftkv_replica::Input;
use raftkv_test_support::random::Random;

use crate::check::violation;
use crate::world::{ServerEvent, World};

/// The settings of a run whose servers use a stored log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredLog {
    /// How far a follower may be behind for the leader to retain its entries.
    active_bytes: usize,
    silent_bytes: usize,
    /// One log read in this many fails.
    failure_one_in: u64,
}

impl StoredLog {
    /// Selects a third of the seeds above 130. The others keep the log in memory, as a program does
    /// that uses Raft alone.
    pub(crate) fn draw(seed: u64) -> Option<Self> {
        let mut random = Random::for_part(seed, "stored log");
        (seed > 130 && matches!(seed % 9, 0 | 3 | 8)).then(|| Self {
            active_bytes: random.pick(&[0, 3_000, 1 << 20, 1 << 20]),
            silent_bytes: random.pick(&[0, 3_000, 1 << 20, 1 << 20]),
            failure_one_in: random.pick(&[5, 50, 1 << 40]),
        })
    }
}

impl World {
    /// Checks that a starting server has applied only committed entries.
    pub(crate) fn check_replayed(&mut self, at: usize, replayed: &Replayed) {
        let last = replayed.last();
        if last.index > replayed.snapshot().map_or(0, |meta| meta.last.index) {
            self.coverage.replays += 1;
            if !self.checks.logs.is_committed(last) {
                violation!("recovery", "{} replays {last}, which is not committed", self.names[at]);
            }
        }
    }

    /// Drops the log that neither the server, its followers nor the archive need.
    pub(crate) fn compact_stored_log(&mut self, at: usize) {
        let archived = self.archive_floor(at);
        let (Some(stored), Some(process)) = (self.plan.stored_log, &mut self.servers[at].process)
        else {
            return;
        };
        process.replica.handle(Input::LogRetention(stored.active_bytes, stored.silent_bytes));
        process.queue.set_snapshot(process.snapshot.as_ref().map_or(0, |(_, it)| it.last.index));
        let floor = process.replica.raft().log_floor().min(archived);
        process.jobs.extend(process.queue.compact(floor));
    }

    pub(crate) fn start_log_reads(&mut self, at: usize, reads: Vec<LogRead>) {
        for read in reads {
            let delay = self.random.within(&self.plan.sync.clone()) + self.servers[at].sync_delay;
            self.notify(at, delay, ServerEvent::LogRead(read));
        }
    }

    /// Performs a read, which must succeed on a healthy disk.
    pub(crate) fn read_log(&mut self, at: usize, read: LogRead) {
        let server = &mut self.servers[at];
        let (Some(stored), Some(process)) = (self.plan.stored_log, &mut server.process) else {
            return;
        };
        let result = process.reader.read(read.from, read.through);
        if server.disk.is_off() {
            return self.disk_failed(at, "the power failed");
        }
        let is_stored = read.from > process.replica.raft().log_floor() && !process.is_writing();
        if let Err(error) = &result
            && is_stored
            && server.may_fail == 0
            && !server.is_rotten
        {
            violation!("stored log", "{} cannot perform {read:?}: {error}", self.names[at]);
        }
        let entries = result.ok().filter(|_| !self.random.one_in(stored.failure_one_in));
        self.coverage.log_reads += u64::from(entries.is_some());
        process.replica.handle(Input::LogRead(read, entries.unwrap_or_default()));
        self.turn_soon(at);
    }
}
