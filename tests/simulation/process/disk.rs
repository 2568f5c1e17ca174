//! The disk thread of a simulated process: runs the queued jobs, and reports or fails.

use raftkv_replica::persist::{Job, Progress};
use raftkv_replica::{DiskState, Input, Sample};
use raftkv_storage::types::ClusterId;
use raftkv_test_support::disk::Survival;

use crate::plan::{MS, SECOND};
use crate::world::{ServerEvent, World};

/// The retry interval for a write to a full disk.
const NO_SPACE_RETRY: u64 = 200 * MS;

impl World {
    /// Stores the cluster id, once a committed configuration contains it.
    pub(super) fn note_cluster(&mut self, at: usize) {
        let Some(process) = &self.servers[at].process else { return };
        if process.identity.is_none()
            && let Some(cluster) = process.replica.raft().committed_configuration().cluster
        {
            self.set_cluster(at, cluster);
        }
    }

    pub(crate) fn set_cluster(&mut self, at: usize, cluster: ClusterId) {
        if let Some(process) = &mut self.servers[at].process {
            process.identity = Some(cluster);
            process.jobs.push(Job::SetCluster(cluster));
        }
    }

    pub(super) fn write_soon(&mut self, at: usize) {
        let Some(process) = &mut self.servers[at].process else { return };
        // The writer may still hold jobs that were queued behind a write to a full disk.
        if (process.jobs.is_empty() && process.writer.is_idle()) || process.is_writing {
            return;
        }
        process.is_writing = true;
        process.writing_since = self.now;
        for job in std::mem::take(&mut process.jobs) {
            process.writer.push(job);
        }
        let needs_sync = std::mem::take(&mut process.needs_sync);
        let slowness = if needs_sync {
            self.servers[at].sync_delay + self.plan.stall_left(self.now)
        } else {
            0
        };
        let delay = self.random.within(&self.plan.sync.clone()) + slowness;
        self.notify(at, delay, ServerEvent::Write);
    }

    /// Runs the disk thread's queued jobs, and passes the result to the event loop. Returns whether
    /// the process is still running.
    pub(super) fn write(&mut self, at: usize) -> bool {
        let stall = self.servers[at].stall;
        let Some(process) = &mut self.servers[at].process else { return false };
        if stall.is_some() {
            process.is_full = stall == Some(DiskState::Full);
            self.notify(at, NO_SPACE_RETRY, ServerEvent::Write);
            return true;
        }
        process.is_writing = false;
        process.writes += 1;
        let mark = ServerEvent::Mark(process.writes);
        match process.writer.run() {
            Ok(Progress::Written(written)) => {
                process.is_full = false;
                process.queue.written(&written);
                let has_synced = written.has_writes();
                if let Some(last) = written.persisted {
                    process.replica.handle(Input::Persisted(last));
                }
                if let Some((place, meta)) = written.installed {
                    if self.plan.stored_log.is_none() {
                        process.jobs.push(Job::Compact(meta.last.index));
                    }
                    process.snapshot = Some((place, meta));
                }
                if has_synced {
                    let duration = self.now - process.writing_since;
                    self.measure(at, Sample::Sync { us: duration, bytes: 0 });
                }
                self.release(at, written.promises);
                self.notify(at, self.plan.quiet, mark);
                true
            }
            Ok(Progress::Full(_)) => {
                process.is_full = true;
                process.is_writing = true;
                for job in std::mem::take(&mut process.jobs) {
                    process.writer.push(job);
                }
                self.notify(at, NO_SPACE_RETRY, ServerEvent::Write);
                true
            }
            Err(error) => {
                self.disk_failed(at, &error.to_string());
                false
            }
        }
    }

    /// Ends a process whose disk has failed, and schedules its restart. Fails the run if no
    /// injected fault explains the error.
    pub(crate) fn disk_failed(&mut self, at: usize, reason: &str) {
        let (name, off) = (self.names[at], self.servers[at].disk.is_off());
        self.trace.note(self.now, &[6, at as u64], || format!("{name}: the disk failed: {reason}"));
        if off {
            self.note_power_loss(at);
        } else if self.servers[at].may_fail == 0 {
            panic!("disk: {name} ends without a cause: {reason}");
        }
        let survival = if off {
            self.fault_random.pick(&[Survival::LoseAll, Survival::Random])
        } else {
            Survival::KeepAll
        };
        self.crash(at, survival);
        let delay = self.fault_random.within(&(10 * MS..2 * SECOND));
        self.start_after(at, delay);
    }
}
